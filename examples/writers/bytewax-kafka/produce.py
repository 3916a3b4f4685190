"""Send a message for each id in the arguments to this run's own topic."""

import json
import os
import sys

from confluent_kafka import Producer

producer = Producer({"bootstrap.servers": os.environ["WRITER_SOURCE"], "enable.metrics.push": False})
for number in map(int, sys.argv[1:]):
    producer.produce(os.environ["CHSIM_RUN_ID"], json.dumps([number, f"item {number}"]), partition=0)
sys.exit(producer.flush(30))
