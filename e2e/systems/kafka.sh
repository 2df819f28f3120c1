# The client of `stoa-e2e systems kafka`. It runs in a member's Pod.
write() {
    seq "$1" "$2" | bin/kafka-console-producer.sh --bootstrap-server kafka:9092 --topic records --sync \
        --request-required-acks -1 --max-block-ms 20000 >&2 && seq "$1" "$2"
}
read_all() {
    bin/kafka-console-consumer.sh --bootstrap-server kafka:9092 --topic records --from-beginning --timeout-ms 10000
}
