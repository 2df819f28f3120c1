#!/usr/bin/env bash
# Runs HDFS, a web service and Spark on one cluster on this host. Spark reads from that HDFS, and gives capacity back
# when the service scales up. Needs root, Spark 3 in $SPARK_HOME, and `libmesos.so` next to `stoa`.
#
#   manifests/examples/shared-cluster/run.sh target/release/stoa /opt/hadoop [IMAGE]
#
# The last two arguments are those of ../stateful/render.sh.
set -euo pipefail
stoa=$(realpath "${1:?usage: run.sh PATH/TO/stoa HADOOP [IMAGE]}")
here=$(cd "$(dirname "$0")" && pwd)
hdfs=$("$here/../stateful/render.sh" hdfs "${@:2}")
submit=${SPARK_HOME:?must name the directory of Spark}/bin/spark-submit
work=$(mktemp -d)
export STOA_KUBECONFIG=$work/cluster/kubeconfig MESOS_NATIVE_JAVA_LIBRARY=$(dirname "$stoa")/libmesos.so
trap '[ $? = 0 ] || tail -n 20 "$work"/*.log; kill $(jobs -p) || true; wait; rm -rf "$work"' EXIT

wait_for() {
  local end=$((SECONDS + 600))
  until "$@"; do
    ((SECONDS < end)) || { echo "timed out: $*"; exit 1; }
    sleep 1
  done
}
services() { "$stoa" --namespace services "$@"; }
has_executors() { [ "$("$stoa" get tasks --field-selector status.state=Running -o name | wc -l)" = "$1" ]; }
has_counted() { (($(grep -c '^words: 100000$' "$work/counts.log") >= $1)); }

"$stoa" up --agents 2 --agent-resources 'cpus=2;mem=4Gi;disk=8Gi' --data-dir "$work/cluster" > "$work/up.log" 2>&1 &
wait_for grep -qs '^ *mesos' "$work/up.log"
master=$(sed -n 's/^ *mesos:* *\([^ ]*\).*/\1/p' "$work/up.log" | head -n 1)

echo "== Start the web service and HDFS, and write 100000 words"
"$stoa" apply --wait -f "$here/cluster.yaml"
services apply --wait --timeout 10m -f - <<< "$hdfs"
seq 100000 | services exec -i namenode-0 -- /config/dfs -put - /words

echo "== Spark borrows the idle CPUs"
# Spark's processes run on the host, which reaches Services and Pods by address but does not resolve their names.
namenode=$(services get service/hdfs -o 'jsonpath={.spec.clusterIP}')
SPARK_LOCAL_IP=127.0.0.1 "$submit" --master "mesos://$master" --conf spark.mesos.role=batch \
  --conf spark.driver.host=127.0.0.1 --conf spark.executor.cores=1 --conf spark.executor.memory=512m \
  "$here/words.py" "hdfs://$namenode:8020/words" > "$work/counts.log" 2> "$work/spark.log" &
wait_for has_executors 2
wait_for has_counted 1
"$stoa" get resourcepools

echo "== The web service scales up, and Spark goes on with one executor"
services scale deployment/web --replicas 4 --timeout 10m
wait_for has_executors 1
wait_for has_counted $(($(wc -l < "$work/counts.log") + 2))
"$stoa" get resourcepools

echo "== The web service scales down, and Spark gets its second executor again"
services scale deployment/web --replicas 1 --timeout 10m
wait_for has_executors 2
"$stoa" get tasks
uniq -c "$work/counts.log"
