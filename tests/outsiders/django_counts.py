"""Eight threads increment one key of django-redis 50 times each."""

import sys
from concurrent.futures import ThreadPoolExecutor

from django.conf import settings
from django.core.cache import cache

settings.configure(
    CACHES={"default": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": f"redis://127.0.0.1:{sys.argv[1]}"}}
)
cache.set("hits", 0)
with ThreadPoolExecutor(8) as threads:
    list(threads.map(lambda _: cache.incr("hits"), range(400)))
print(cache.get("hits"))
