# The client of `stoa-e2e systems hdfs`. It runs in a member's Pod.
write() { seq "$1" "$2" | /config/dfs -put - "/$1.records" && seq "$1" "$2"; }
read_all() { /config/dfs -cat '/*.records'; }
