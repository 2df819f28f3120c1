# Prints what a purge has left, and the data that it should have kept.
set +e
ps -eo pid,comm,cgroup:200 | grep -E 'stoa|httpd|sleep'
grep -E 'stoa|nsfs' /proc/mounts
losetup --all
ip -o link | grep -vE '^[0-9]+: (lo|eth0):'
ip -4 route show table all | grep -vE '^(default|[a-z ]*(10\.0\.0|127)\.)'
ip rule | grep -vE 'from all lookup (local|main|default)'
{ nft list ruleset; iptables-save; ip6tables-save; } 2> /dev/null | grep -i stoa
find /sys/fs/cgroup /etc/systemd /usr/lib/systemd -name '*stoa*' -prune
systemctl list-units --no-legend --plain 'stoa*'
[ -s /var/lib/stoa/pki/ca.key ] || echo "the server's data is gone"
find /var/lib/stoa-agent -size +100M | grep -q . || echo "the claim's volume is gone"
