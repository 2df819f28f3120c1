# The client of `stoa-e2e systems zookeeper`. It runs in a member's Pod.
write() { seq "$1" "$2" | sed 's|^|create /|' | /config/client 2>&1 | sed -n 's|^Created /||p'; }
# Reads this server's own copy.
read_all() { /config/client -server 127.0.0.1:2181 ls / | grep '^\[.*zookeeper\]$' | tr '[],' '   '; }
