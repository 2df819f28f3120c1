"""Sums the numbers below ROWS by their last digit: a DataFrame job with a shuffle, whose correct result is known.

    spark-submit --master mesos://127.0.0.1:5050 sums.py [ROWS] [SECONDS]

With SECONDS, each of its 16 partitions takes that long, which leaves time to inject a fault.
"""

import sys
import time

from pyspark.sql import SparkSession
from pyspark.sql import functions as F

PARTS = 16


def main():
    rows = int(sys.argv[1]) if len(sys.argv) > 1 else 1000
    seconds = float(sys.argv[2]) if len(sys.argv) > 2 else 0

    def slowly(numbers):
        time.sleep(seconds)
        return numbers

    spark = SparkSession.builder.getOrCreate()
    numbers = spark.range(0, rows, 1, PARTS)
    if seconds:
        numbers = numbers.rdd.mapPartitions(slowly).toDF()
    sums = numbers.groupBy((F.col("id") % 10).alias("digit")).agg(F.sum("id").alias("sum"))
    found = [row["sum"] for row in sums.orderBy("digit").collect()]
    # A single write: Spark logs to the same stream, and could interleave between the text and its newline.
    sys.stdout.write("sums: " + " ".join(str(number) for number in found) + "\n")
    spark.stop()


if __name__ == "__main__":
    main()
