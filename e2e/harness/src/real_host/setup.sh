# Follows docs/start/five-hosts.md on one host, with the Mesos API and the Ingress.
cat > /etc/stoa/server.yaml <<END
name: s1
data-dir: /var/lib/stoa
listen: 0.0.0.0:7443
peer-listen: 0.0.0.0:7444
advertise: 10.0.0.1
mesos-listen: 0.0.0.0:5050
END
systemctl enable --now stoa-server
export KUBECONFIG=/var/lib/stoa/kubeconfig
# The unit of 0.1.0 does not wait until the server is ready.
until [ -e $KUBECONFIG ] && stoa member list; do sleep 2; done
token=$(stoa token create --role agent --ttl 24h)
cat > /etc/stoa/agent.yaml <<END
data-dir: /var/lib/stoa-agent
server: [https://10.0.0.1:7443]
token: $token
ingress-http: 0.0.0.0:80
END
systemctl enable --now stoa-agent
sync
