# The client of `stoa-e2e systems postgres`. It runs in a member's Pod.
export PGCONNECT_TIMEOUT=10
prepare() { bin/psql -h postgres -c 'create table if not exists records (n int)'; }
write() { bin/psql -h postgres -qc "insert into records select generate_series($1, $2)" && seq "$1" "$2"; }
# Reads this server's own copy, so the standby is checked too.
read_all() { bin/psql -Atc 'select n from records'; }
