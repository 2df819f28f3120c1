#!/usr/bin/env bash
# Installs Spark and runs it on a Stoa cluster on this host. Needs Python 3, Java 17, and `stoa` with
# `libmesos.so` next to it (`cargo build --release -p stoa -p stoa-libmesos` builds both).
#
#   manifests/examples/spark/run.sh target/release/stoa
#
# The agents run Spark's executors from this host's Spark directory. For agents on other hosts, set
# `--conf spark.executor.uri=https://...` to a Spark archive that they can fetch.
set -euo pipefail
stoa=$(realpath "${1:?usage: run.sh PATH/TO/stoa}")
here=$(cd "$(dirname "$0")" && pwd)
work=$(mktemp -d)

python3 -m venv "$work/python"
"$work/python/bin/pip" install --quiet pyspark==3.5.8

"$stoa" up --replicas 3 --agents 2 --data-dir "$work/cluster" > "$work/up.log" 2>&1 &
up=$!
trap 'kill $up; wait $up || true; rm -rf "$work"' EXIT
until grep -q "^ *mesos" "$work/up.log"; do
  kill -0 $up || { cat "$work/up.log"; exit 1; }
  sleep 0.2
done
master=$(sed -n 's/^ *mesos:* *\([^ ]*\).*/\1/p' "$work/up.log" | head -n 1)

export MESOS_NATIVE_JAVA_LIBRARY="$(dirname "$stoa")/libmesos.so"
export PYSPARK_PYTHON="$work/python/bin/python" SPARK_LOCAL_IP=127.0.0.1
"$work/python/bin/spark-submit" --master "mesos://$master" --name sums \
  --conf spark.driver.host=127.0.0.1 --conf spark.cores.max=2 --conf spark.executor.memory=512m \
  "$here/sums.py" 1000000
