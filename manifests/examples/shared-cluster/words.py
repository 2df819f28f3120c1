"""Counts the words of a file every few seconds until it is stopped, and prints each result.

    spark-submit --master mesos://127.0.0.1:5050 words.py hdfs://HOST:8020/FILE
"""

import sys
import time

from pyspark import SparkContext

spark = SparkContext()
while True:
    print("words:", spark.textFile(sys.argv[1], 4).flatMap(str.split).count(), flush=True)
    time.sleep(3)
