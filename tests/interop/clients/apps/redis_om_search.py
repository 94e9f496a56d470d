"""redis-om's models and queries, on hashes and documents."""

import redis
from redis_om import Field, HashModel, JsonModel, Migrator
from support import URL

connection = redis.Redis.from_url(URL, decode_responses=True)


class Customer(HashModel, index=True):
    email: str = Field(index=True)
    age: int = Field(index=True, sortable=True)
    bio: str = Field(index=True, full_text_search=True)

    class Meta:
        database = connection


class Address(JsonModel, index=True):
    city: str = Field(index=True)

    class Meta:
        embedded = True
        database = connection


class Shop(JsonModel, index=True):
    rank: int = Field(index=True, sortable=True)
    goods: list[str] = Field(index=True)
    address: Address

    class Meta:
        database = connection


def ages(*conditions):
    return [each.age for each in Customer.find(*conditions).sort_by("age").all()]


def ranks(*conditions):
    return [each.rank for each in Shop.find(*conditions).sort_by("-rank").all()]


# The index has to pick up a record that is older than itself.
Customer(email="ada@example.com", age=36, bio="writes programs").save()
Migrator(conn=connection).run()
bob = Customer(email="bob@example.com", age=20, bio="reads a program").save()
Customer(email="eve@example.com", age=50, bio="listens").save()
assert ages() == [20, 36, 50]
assert ages(Customer.email == "ada@example.com") == [36]
assert ages(Customer.email != "ada@example.com") == [20, 50]
assert ages((Customer.age < 30) | (Customer.age >= 50)) == [20, 50]
assert ages(Customer.bio % "programs", Customer.age > 20) == [36]
bob.update(age=60)
assert ages(Customer.bio % "programs") == [36, 60]
assert Customer.find(Customer.age > 40).delete() == 2
assert Customer.find().count() == 1

Shop(rank=1, goods=["tea", "jam"], address=Address(city="New York")).save()
Shop(rank=2, goods=["tea"], address=Address(city="York")).save()
# A second start finds its indexes, and keeps their records.
Migrator(conn=connection).run()
assert ranks(Shop.goods << ["tea"]) == [2, 1]
assert ranks(Shop.goods << ["jam"]) == [1]
assert ranks(Shop.address.city == "York") == [2]
assert ranks(~(Shop.address.city == "York")) == [1]
