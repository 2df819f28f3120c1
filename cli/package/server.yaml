# Flags of `stoa server`, without the leading dashes. `stoa server --help` lists them.
# With these defaults, the server is a single-replica cluster that is reachable only from this host.
data-dir: /var/lib/stoa
# The keys are apart from the data and the snapshots that they decrypt.
pki-dir: /etc/stoa/pki

# For one of three servers (use a different name on each):
# name: s1
# listen: 0.0.0.0:7443
# peer-listen: 0.0.0.0:7444
# advertise: 10.0.0.1
# initial-cluster: [s1=10.0.0.1:7444, s2=10.0.0.2:7444, s3=10.0.0.3:7444]
