"""LangGraph's checkpointers and its store."""

import asyncio
import operator
from typing import Annotated, TypedDict

from embedding import DIMENSIONS, embed_all
from langgraph.checkpoint.redis import (
    AsyncRedisSaver,
    AsyncShallowRedisSaver,
    RedisSaver,
    ShallowRedisSaver,
)
from langgraph.graph import START, StateGraph
from langgraph.store.redis import RedisStore
from langgraph.types import Command, interrupt
from support import URL, until


class State(TypedDict):
    steps: Annotated[list[str], operator.add]


def graph(saver):
    builder = StateGraph(State)
    builder.add_node("draft", lambda _: {"steps": ["draft é"]})
    builder.add_node("review", lambda _: {"steps": [interrupt("send it?")]})
    builder.add_edge(START, "draft").add_edge("draft", "review")
    return builder.compile(checkpointer=saver)


def thread(name):
    return {"configurable": {"thread_id": name}}


def resume_after_an_interrupt(saver, name, checkpoints):
    saver.setup()
    agent, config, other = graph(saver), thread(name), thread(f"{name}-other")
    for each in config, other:
        assert agent.invoke({"steps": []}, each)["__interrupt__"][0].value == "send it?"
    assert agent.get_state(config).next == ("review",)
    assert agent.invoke(Command(resume="yes"), config) == {"steps": ["draft é", "yes"]}
    history = [state.metadata["step"] for state in agent.get_state_history(config)]
    assert history == checkpoints, history
    saver.delete_thread(name)
    assert list(saver.list(config)) == []
    assert agent.get_state(other).values == {"steps": ["draft é"]}


async def resume_asynchronously(kind, name):
    async with kind.from_conn_string(URL) as saver:
        await saver.asetup()
        agent, config = graph(saver), thread(name)
        await agent.ainvoke({"steps": []}, config)
        state = await agent.ainvoke(Command(resume="yes"), config)
        assert state == {"steps": ["draft é", "yes"]}
        await saver.adelete_thread(name)
        assert await saver.aget_tuple(config) is None


def keys(items):
    return [item.key for item in items]


with RedisSaver.from_conn_string(URL) as saver:
    resume_after_an_interrupt(saver, "full-1", [2, 1, 0, -1])
    config = thread("full-1-other")
    newest, middle, oldest = (each.config for each in saver.list(config))
    assert [each.config for each in saver.list(config, limit=1)] == [newest]
    assert [each.config for each in saver.list(config, filter={"step": 0})] == [middle]
    inputs = saver.list(config, filter={"source": "input"})
    assert [each.config for each in inputs] == [oldest]
with ShallowRedisSaver.from_conn_string(URL) as saver:
    resume_after_an_interrupt(saver, "shallow-1", [2])
asyncio.run(resume_asynchronously(AsyncRedisSaver, "full-2"))
asyncio.run(resume_asynchronously(AsyncShallowRedisSaver, "shallow-2"))

with RedisSaver.from_conn_string(URL, ttl={"default_ttl": 0.1}) as saver:
    saver.setup()
    graph(saver).invoke({"steps": []}, thread("brief"))
    assert list(saver.list(thread("brief")))
    until("the checkpoints expire", lambda: not list(saver.list(thread("brief"))))

with RedisStore.from_conn_string(URL) as store:
    store.setup()
    ada, bob = ("users", "ada-1", "the"), ("users", "bob")
    store.put(ada, "theme", {"colour": "red"})
    store.put(ada, "theme", {"colour": "green"})
    store.put(ada, "font", {"colour": "black"})
    store.put(bob, "theme", {"colour": "blue"})
    store.put(("teams",), "theme", {"colour": "grey"})
    assert store.get(ada, "theme").value == {"colour": "green"}
    assert store.get(bob, "font") is None
    assert sorted(keys(store.search(("users",)))) == ["font", "theme", "theme"]
    assert keys(store.search(ada, filter={"colour": "black"})) == ["font"]
    assert store.list_namespaces(prefix=("users",)) == [ada, bob]
    assert store.list_namespaces(suffix=("bob",)) == [bob]
    assert store.list_namespaces(max_depth=1) == [("teams",), ("users",)]
    store.delete(ada, "theme")
    assert store.get(ada, "theme") is None
    assert store.get(bob, "theme").value == {"colour": "blue"}

index = {"dims": DIMENSIONS, "embed": embed_all, "fields": ["text"]}
with RedisStore.from_conn_string(URL, index=index) as store:
    store.setup()
    for key, text in [("1", "a dog"), ("2", "a cat and a dog"), ("3", "a cat")]:
        store.put(("notes", "ada"), key, {"text": text})
    store.put(("notes", "bob"), "4", {"text": "a cat"})
    found = store.search(("notes", "ada"), query="cat", limit=2)
    assert keys(found) == ["3", "2"]
    assert [round(item.score, 2) for item in found] == [1.0, 0.71]
