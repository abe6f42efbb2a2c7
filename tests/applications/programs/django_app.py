"""Django's cache and its locks, through django-redis."""

# mypy: disable-error-code="import-untyped"

from django.conf import settings
from django.core.cache import cache
from harness import URL, serve
from lock_app import Holder

settings.configure(CACHES={"default": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": URL}})
holder = Holder(cache)
caching = cache.add, cache.incr, cache.set_many, cache.get_many, cache.keys, cache.delete_pattern
serve(holder.acquire, holder.extend, holder.release, *caching)
