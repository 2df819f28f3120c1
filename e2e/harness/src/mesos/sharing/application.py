"""A Spark application for `stoa-e2e mesos sharing`. It is `busy` with tasks that sleep, or `idle` like an open shell."""

import sys
import time

from pyspark import SparkContext

TASKS = 12

spark = SparkContext()
while True:
    if sys.argv[1] == "idle":
        time.sleep(60)
    else:
        spark.parallelize(range(TASKS), TASKS).foreach(lambda _: time.sleep(1))
        sys.stdout.write("finished a job\n")
        sys.stdout.flush()
