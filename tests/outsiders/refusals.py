"""What redis-py must not count, and the largest pipeline that somebody may send."""

import sys

import redis

port = int(sys.argv[1])
counts = redis.Redis(port=port, decode_responses=True)

transaction = counts.pipeline()
transaction.incr("transaction")
transaction.incr("second")
try:
    print("a transaction was accepted:", transaction.execute())
except redis.RedisError as error:
    print("a transaction on two keys raises", type(error).__name__)

try:
    print("another database was accepted:", redis.Redis(port=port, db=1).incr("database"))
except redis.RedisError as error:
    print("another database raises", type(error).__name__)

pipeline = counts.pipeline(transaction=False)
pipeline.incr("before")
pipeline.mget([f"user:{number:020}" for number in range(40_000)])
pipeline.incr("after")
replies = pipeline.execute(raise_on_error=False)
print("an oversized command gets", [reply if isinstance(reply, int) else type(reply).__name__ for reply in replies])

pipeline = counts.pipeline(transaction=False)
for _ in range(1_000_000):
    pipeline.incr("million")
print("the last of a million is", pipeline.execute()[-1])
print("counted:", counts.mget("transaction", "database", "million"))
