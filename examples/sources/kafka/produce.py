"""Send each line of stdin to the run's own topic, as `kcat -P` would."""

import os
import sys

from confluent_kafka import Producer

producer = Producer({"bootstrap.servers": os.environ["KAFKA_BROKERS"], "enable.metrics.push": False})
for line in sys.stdin:
    producer.produce(os.environ["CHSIM_RUN_ID"], line, partition=0)
sys.exit(producer.flush(30))
