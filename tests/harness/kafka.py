"""Kafka as a Log. It is librdkafka's mock cluster, unless PERUN_KAFKA_BROKERS names a real one."""
import os
import time

import confluent_kafka
import pytest
from confluent_kafka import admin

from .kafka_mock import MockCluster
from .logs import PARTITIONS, Log, Record
from .process import wait_until

TIMEOUT = 30


class KafkaLog(Log):
    kind, key, id_header = "kafka", "message_key()", "perun-id"
    single_shard = {"shards": 1}  # An update without `shards` would keep the count.

    def connect(self, brokers):
        self.config = {"bootstrap.servers": brokers, "log_level": 0, "socket.nagle.disable": True}
        self.producer = confluent_kafka.Producer({**self.config, "message.max.bytes": 4_000_000, "max.in.flight": 1})

    def partitions(self, name):
        return self.producer.list_topics(name, TIMEOUT).topics[name].partitions

    def produce(self, name, records):
        """Returns the delivered messages."""
        messages = []
        self.partitions(name)
        for value, partition, key, headers in records:
            self.producer.produce(name, value, key, partition, lambda _, m: messages.append(m), headers=headers or {})
        assert self.producer.flush(TIMEOUT) == 0 and not any(message.error() for message in messages)
        return messages

    def consume(self, name):
        """Keys and headers are decoded with surrogateescape."""

        def text(data):
            return None if data is None else data.decode(errors="surrogateescape")

        options = {"group.id": "test", "enable.auto.commit": False, "enable.partition.eof": True}
        consumer = confluent_kafka.Consumer({**self.config, **options, "fetch.wait.max.ms": 5})
        records, unread = [], set(consumer.list_topics(name, TIMEOUT).topics[name].partitions)
        consumer.assign([confluent_kafka.TopicPartition(name, n, 0) for n in unread])
        while unread:
            message = consumer.poll(TIMEOUT)
            if message.error():
                assert message.error().code() == confluent_kafka.KafkaError._PARTITION_EOF, message.error()
                unread.discard(message.partition())
            else:
                headers = {header: text(value) for header, value in message.headers() or []}
                records.append(Record(message.value(), message.partition(), text(message.key()), headers))
        consumer.close()
        return records


class MockKafka(KafkaLog):
    def __init__(self, _folder, **options):
        super().__init__()
        self.mock = self.enter_context(MockCluster(**options))
        self.connect(self.mock.direct_address)

    def params(self):
        return {"brokers": ",".join(f"127.0.0.1:{port}" for port in self.mock.ports)}

    def create(self, name, partitions=PARTITIONS):
        self.mock.create(name, partitions)

    def produce(self, name, records):
        now_ms = time.time_ns() // 1_000_000
        for message in super().produce(name, records):
            self.mock.times[name, message.partition()].append((now_ms, message.offset()))

    def add_partition(self, name):
        self.mock.partitions[name] += 1

    def expire(self, name):
        """The mock retains 5 MiB per partition."""
        filler = b'{"filler": "%s"}' % (b"x" * 900_000)
        self.produce(name, [Record(filler, partition) for partition in range(PARTITIONS)] * 7)

    def recreate(self, name, partitions=PARTITIONS):
        """The mock cannot delete a topic, so this discards all topics."""
        with self.outage():
            self.mock.replace()
            self.create(name, partitions)
        self.connect(self.mock.direct_address)

    def delete_commits(self, _name):
        self.mock.delete_groups()

    def outage(self):
        return self.mock.outage()


class ExternalKafka(KafkaLog):
    """Deletes only the topics that it has created."""

    def __init__(self, _folder):
        super().__init__()
        self.connect(os.environ["PERUN_KAFKA_BROKERS"])
        self.admin, self.created = admin.AdminClient(self.config), set()
        self.callback(lambda: [self.delete(name) for name in list(self.created)])

    def params(self):
        return {"brokers": self.config["bootstrap.servers"]}

    def wait_partitions(self, name, count):
        def count_leaders():
            topic = self.admin.list_topics(timeout=TIMEOUT).topics.get(name)
            return sum(partition.leader >= 0 for partition in topic.partitions.values()) if topic else 0

        wait_until(lambda: count_leaders() == count, TIMEOUT, f"{count} partitions", every=0.2)
        time.sleep(0.5)  # Other brokers receive the change later.

    def create(self, name, partitions=PARTITIONS):
        topic = admin.NewTopic(name, partitions, 1, config={"max.message.bytes": "2100000"})
        self.admin.create_topics([topic])[name].result(TIMEOUT)
        self.created.add(name)
        self.wait_partitions(name, partitions)

    def delete(self, name):
        self.admin.delete_topics([name])[name].result(TIMEOUT)
        self.created.remove(name)

    def add_partition(self, name):
        count = len(self.partitions(name)) + 1
        self.admin.create_partitions([admin.NewPartitions(name, count)])[name].result(TIMEOUT)
        self.wait_partitions(name, count)

    def recreate(self, name):
        self.connect(self.config["bootstrap.servers"])  # The old producer could create the topic automatically.
        self.delete(name)
        self.wait_partitions(name, 0)
        self.create(name)

    def expire(self, name):
        pytest.skip("Debian's Python client cannot delete records")

    def outage(self):
        pytest.skip("cannot stop an external cluster")


Kafka = ExternalKafka if os.environ.get("PERUN_KAFKA_BROKERS") else MockKafka
