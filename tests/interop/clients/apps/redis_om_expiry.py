"""redis-om's field expiry, which it silently skips below Redis 7.4."""

import redis
from redis_om import Field, HashModel
from support import URL, until


class Login(HashModel, index=True):
    user: str
    token: str = Field(expire=600)
    code: str | None = Field(default=None, expire=1)

    class Meta:
        database = redis.Redis.from_url(URL, decode_responses=True)


login = Login(user="ada", token="t", code="123").save()
assert 0 < login.field_ttl("token") <= 600
assert login.field_ttl("user") == -1
until("the code expires", lambda: Login.get(login.pk).code is None)
assert Login.get(login.pk).token == "t"
