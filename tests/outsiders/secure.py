"""Counts with redis-py through TLS. Arguments: host, port, user, token, CA file."""

import ssl
import sys

import redis

host, port, user, token, ca = sys.argv[1:]
counts = redis.Redis.from_url(
    f"rediss://{user}:{token}@{host}:{port}",
    ssl_ca_certs=ca,
    ssl_check_hostname=True,
    # The default from Python 3.13 on.
    ssl_include_verify_flags=[ssl.VERIFY_X509_STRICT],
    decode_responses=True,
)
first, second, read = counts.incr("redis-py"), counts.incrby("redis-py", 4), counts.get("redis-py")
pipeline = counts.pipeline(transaction=False)
for _ in range(1000):
    pipeline.incr("redis-py")
print(first, second, read, pipeline.execute()[-1], counts.delete("redis-py"))
