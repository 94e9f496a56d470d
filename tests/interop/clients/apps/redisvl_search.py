"""RedisVL's queries on hashes and documents, and its cache, histories and router."""

from array import array

from embedding import DIMENSIONS, embed
from redisvl.extensions.cache.llm import SemanticCache
from redisvl.extensions.message_history import MessageHistory, SemanticMessageHistory
from redisvl.extensions.router import Route, SemanticRouter
from redisvl.index import SearchIndex
from redisvl.query import (
    AggregateHybridQuery,
    CountQuery,
    FilterQuery,
    TextQuery,
    VectorQuery,
    VectorRangeQuery,
)
from redisvl.query.filter import Geo, GeoRadius, Num, Tag, Text
from redisvl.utils.vectorize import CustomVectorizer
from support import URL, client

PETS = [
    ("tom", 3, "a cat sleeping", "13.40,52.52"),
    ("rex", 5, "a dog chasing a cat", "13.41,52.52"),
    ("nemo-2", 1, "a fish", "2.35,48.86"),
]


def query_an_index(storage, algorithm):
    vector = {"dims": DIMENSIONS, "algorithm": algorithm, "distance_metric": "cosine"}
    schema = {
        "index": {"name": storage, "prefix": f"pet-{storage}", "storage_type": storage},
        "fields": [
            {"name": "name", "type": "tag"},
            {"name": "age", "type": "numeric", "attrs": {"sortable": True}},
            {"name": "about", "type": "text"},
            {"name": "home", "type": "geo"},
            {"name": "vector", "type": "vector", "attrs": vector},
        ],
    }
    created = SearchIndex.from_dict(schema, redis_url=URL)
    created.create()
    pets = [dict(zip(["name", "age", "about", "home"], pet)) for pet in PETS]
    for pet in pets:
        numbers = embed(pet["about"])
        pet["vector"] = numbers if storage == "json" else array("f", numbers).tobytes()
    keys = created.load(pets, id_field="name")
    index = SearchIndex.from_existing(storage, redis_url=URL)
    assert index.schema.field_names == created.schema.field_names
    assert index.schema.fields["vector"].attrs.dims == DIMENSIONS

    def names(kind, *args, **options):
        rows = index.query(kind(*args, return_fields=["name"], **options))
        return [row["name"] for row in rows]

    def matching(condition):
        return names(FilterQuery, condition, sort_by="age")

    cat, old = embed("cat"), Num("age") > 3
    assert names(VectorQuery, cat, "vector") == ["tom", "rex", "nemo-2"]
    assert names(VectorQuery, cat, "vector", filter_expression=old) == ["rex"]
    near = names(VectorRangeQuery, cat, "vector", distance_threshold=0.5)
    assert near == ["tom", "rex"]
    assert matching((Tag("name") == "nemo-2") | old) == ["nemo-2", "rex"]
    assert matching((Tag("name") != "rex") & (Text("about") % "ca*")) == ["tom"]
    assert matching(Text("about") == "dog chasing") == ["rex"]
    assert matching(Geo("home") == GeoRadius(13.4, 52.5, 10, "km")) == ["tom", "rex"]
    assert index.query(CountQuery(Num("age") <= 3)) == 2
    assert names(TextQuery, "cats sleep", "about", stopwords=None) == ["tom", "rex"]
    hybrid = ("dog", "about", embed("dog cat"), "vector")
    ranked = names(AggregateHybridQuery, *hybrid, stopwords=None)
    assert ranked == ["rex", "tom", "nemo-2"], ranked

    assert index.drop_by_filter(old).processed == 1
    assert index.clear() == 2
    index.load(pets, id_field="name")
    index.delete(drop=True)
    assert not index.exists()
    assert client.exists(*keys) == 0


query_an_index("hash", "flat")
query_an_index("json", "hnsw")
semantic = {"vectorizer": CustomVectorizer(embed), "redis_url": URL}

cache = SemanticCache("answers", ttl=600, **semantic)
cache.store("what does a cat eat?", "mice")
assert [hit["response"] for hit in cache.check("food for my cat")] == ["mice"]
assert cache.check("food for my dog") == []
cache.clear()
assert cache.check("food for my cat") == []

history = MessageHistory("chat", redis_url=URL)
history.store("hello", "hi")
history.store("elsewhere", "yes", session_tag="other")
history.add_message({"role": "user", "content": "bye"})
assert history.get_recent(top_k=2, as_text=True) == ["hi", "bye"]

memory = SemanticMessageHistory("memory", **semantic)
memory.store("my cat is ill", "see a vet")
memory.store("my dog is well", "good")
assert memory.get_relevant("cat", as_text=True) == ["my cat is ill"]

routes = [
    Route(name="land", references=["cat", "cat cat"], distance_threshold=0.3),
    Route(name="water", references=["fish"], distance_threshold=0.3),
]
router = SemanticRouter("router", routes, **semantic)
chosen = [router(text).name for text in ["my cat", "a fish", "a bird"]]
assert chosen == ["land", "water", None]
router.delete()
