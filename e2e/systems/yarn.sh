# The job of `stoa-e2e systems yarn`. It runs in the ResourceManager's Pod.
wordcount() {
    set -e
    # Each of the four files has the word N on N lines, and gets a map task of its own.
    mkdir -p /tmp/words
    for file in a b c d; do
        for n in $(seq 100); do yes "$n" | head -n "$n"; done > /tmp/words/$file
    done
    /config/dfs -put /tmp/words /words
    /config/example wordcount /words /counts
    for n in $(seq 100); do printf '%s\t%s\n' "$n" $((4 * n)); done | sort > /tmp/expected
    /config/dfs -cat '/counts/part-*' | sort | cmp - /tmp/expected
}
# Runs in a NodeManager's Pod.
has_run_a_container() { ls /tmp/logs/application_*/container_*/syslog; }
