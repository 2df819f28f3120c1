# The client of `stoa-e2e systems cassandra`. It runs in a member's Pod.
cql() { HOME=/tmp bin/cqlsh cassandra --request-timeout 60 -e "consistency quorum; $1"; }
prepare() {
    cql "create keyspace if not exists test with replication = {'class': 'SimpleStrategy', 'replication_factor': 3};
        create table if not exists test.records (n int primary key);"
}
write() { cql "$(printf 'insert into test.records (n) values (%s);' $(seq "$1" "$2"))" >&2 && seq "$1" "$2"; }
read_all() { cql 'paging off; select n from test.records;'; }
