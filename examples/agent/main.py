"""Kills kvd's leader under a running agent, and resumes the agent on the next one."""

import argparse
import sys
from pathlib import Path

from agent import INVOICES, Agent, build, receipts, stand_in_model
from cluster import HOST, Node, cluster, leader
from langchain_core.messages import AIMessage, AnyMessage, HumanMessage
from langchain_core.runnables import RunnableConfig
from langgraph.checkpoint.redis import RedisSaver
from redis import RedisError
from redisvl.exceptions import RedisVLError  # type: ignore[import-untyped]

THREAD: RunnableConfig = {"configurable": {"thread_id": "invoices"}}
PAYMENTS_BEFORE_THE_KILL = 3


def run(nodes: list[Node]) -> bool:
    """Returns whether each invoice was paid once, and the checkpoints say so."""
    first = leader(nodes)
    # The world outside the agent, which no checkpoint can roll back.
    bank: list[int] = []

    def transfer(invoice: int) -> None:
        bank.append(invoice)
        print(f"paid invoice {invoice}")

    def model(messages: list[AnyMessage]) -> AIMessage:
        if len(bank) == PAYMENTS_BEFORE_THE_KILL and first.is_running():
            first.kill()
            print(f"killed the leader, {first.name}, while the model was thinking")
        return stand_in_model(messages)

    def connect(node: Node) -> Agent:
        saver = RedisSaver(f"redis://{HOST}:{node.port}")
        saver.setup()
        return build(saver, model, transfer)

    try:
        # With "sync", a step starts only once the previous one's checkpoint is stored.
        request = HumanMessage("Pay the open invoices.")
        connect(first).invoke({"messages": [request]}, THREAD, durability="sync")
    except (RedisError, RedisVLError):
        if first.is_running():
            raise
        print("the agent lost its connection and stopped")

    # A new agent has only the thread's id. Without an input, it resumes.
    second = leader(nodes)
    agent = connect(second)
    saved = receipts(agent.get_state(THREAD).values["messages"])
    print(f"resuming on {second.name}, whose checkpoint has {len(saved)} payments")
    agent.invoke(None, THREAD, durability="sync")

    recorded = receipts(agent.get_state(THREAD).values["messages"])
    expected = [f"paid {invoice}" for invoice in INVOICES]
    repeated = len(bank) - len(set(bank))
    lost = len(set(expected) - set(recorded))
    print(f"{len(bank)} payments, {repeated} repeated, {lost} lost")
    resumed_midway = saved == expected[:PAYMENTS_BEFORE_THE_KILL]
    return resumed_midway and bank == INVOICES and recorded == expected


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    built = Path(__file__).resolve().parents[2] / "target/release/kvd"
    parser.add_argument("--kvd", type=Path, default=built, help="the executable")
    program: Path = parser.parse_args().kvd
    if not program.is_file():
        parser.error(f"{program} does not exist; run `cargo build --release`")
    with cluster(program) as nodes:
        if not run(nodes):
            sys.exit("a finished step was repeated or lost")


if __name__ == "__main__":
    main()
