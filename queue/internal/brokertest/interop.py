"""Consume one CloudEvent and produce another with a plain client. Usage: BROKER URL TOPIC."""

import asyncio
import sys

BODY = b'{"total":42}'
GROUP = "customer-7"


def headers(prefix, source):
    return {
        prefix + "specversion": "1.0",
        prefix + "id": "order-1",
        prefix + "source": source,
        prefix + "type": "order.placed",
        prefix + "time": "2026-01-02T03:04:05Z",
        "content-type": "application/json",
        "traceparent": "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
    }


def check(prefix, received, body):
    assert headers(prefix, "/go").items() <= received.items(), received
    assert body == BODY, body


def nats(url, topic):
    from nats import connect

    async def exchange():
        connection = await connect(url, connect_timeout=60)
        stream = connection.jetstream(timeout=60)
        consumer = await stream.pull_subscribe(topic + ".>", durable="python", stream=topic)
        print("subscribed")

        (message,) = await consumer.fetch(1, timeout=60)
        check("ce-", message.headers, message.data)
        assert message.headers["ce-datacontenttype"] == "application/json", message.headers
        await stream.publish(f"{topic}.{GROUP}", BODY, headers=headers("ce-", "/python"))
        await connection.close()

    asyncio.run(exchange())


def kafka(url, topic):
    from kafka import KafkaConsumer, KafkaProducer

    servers = url.removeprefix("kafka://")
    consumer = KafkaConsumer(topic, bootstrap_servers=servers, auto_offset_reset="earliest")
    print("subscribed")

    record = next(consumer)
    check("ce_", {name: value.decode() for name, value in record.headers}, record.value)
    assert record.key == dict(record.headers)["ce_partitionkey"] == GROUP.encode(), record

    reply = [(name, value.encode()) for name, value in headers("ce_", "/python").items()]
    producer = KafkaProducer(bootstrap_servers=servers)
    producer.send(topic, value=BODY, key=record.key, headers=reply).get(timeout=60)
    producer.close()
    consumer.close()


def rabbitmq(url, exchange):
    import pika

    with pika.BlockingConnection(pika.URLParameters(url)) as connection:
        channel = connection.channel()
        queue = channel.queue_declare("", exclusive=True).method.queue
        channel.queue_bind(queue, exchange, "order.*")
        print("subscribed")

        _, properties, body = next(channel.consume(queue, auto_ack=True))
        check("cloudEvents_", properties.headers, body)
        assert properties.message_id == "order-1", properties

        reply = headers("cloudEvents_", "/python") | {"cloudEvents_partitionkey": GROUP}
        properties = pika.BasicProperties(content_type=reply.pop("content-type"), headers=reply)
        channel.confirm_delivery()
        channel.basic_publish(exchange, "order.placed", BODY, properties)


def sns(url, name):
    import boto3

    session = boto3.Session("test", "test", region_name="eu-central-1")
    topic = session.resource("sns", endpoint_url=url).create_topic(Name=name + ".fifo", Attributes={"FifoTopic": "true"})
    queue = session.resource("sqs", endpoint_url=url).create_queue(QueueName=name + ".fifo", Attributes={"FifoQueue": "true"})
    topic.subscribe(Protocol="sqs", Endpoint=queue.attributes["QueueArn"], Attributes={"RawMessageDelivery": "true"})
    print("subscribed")

    while not (messages := queue.receive_messages(MessageAttributeNames=["All"])):
        pass
    attributes = {name: value["StringValue"] for name, value in messages[0].message_attributes.items()}
    check("ce-", attributes, messages[0].body.encode())

    reply = {name: {"DataType": "String", "StringValue": value} for name, value in headers("ce-", "/python").items()}
    topic.publish(Message=BODY.decode(), MessageAttributes=reply, MessageGroupId=GROUP, MessageDeduplicationId="1")


{"nats": nats, "kafka": kafka, "rabbitmq": rabbitmq, "sns": sns}[sys.argv[1]](*sys.argv[2:])
