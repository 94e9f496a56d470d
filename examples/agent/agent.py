"""An agent that pays invoices one by one. It knows nothing of kvd or of failovers."""

from collections.abc import Callable

from langchain_core.messages import AIMessage, AnyMessage, ToolMessage
from langchain_core.tools import tool
from langgraph.checkpoint.base import BaseCheckpointSaver
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.graph.state import CompiledStateGraph
from langgraph.prebuilt import ToolNode, tools_condition

INVOICES = [101, 102, 103, 104, 105, 106]

Agent = CompiledStateGraph[MessagesState, None, MessagesState, MessagesState]


def receipts(messages: list[AnyMessage]) -> list[str]:
    return [message.text for message in messages if isinstance(message, ToolMessage)]


def stand_in_model(messages: list[AnyMessage]) -> AIMessage:
    """Like a language model, it decides from the conversation alone."""
    unpaid = [n for n in INVOICES if f"paid {n}" not in receipts(messages)]
    if not unpaid:
        return AIMessage("All invoices are paid.")
    call = {"name": "pay", "args": {"invoice": unpaid[0]}, "id": f"pay-{unpaid[0]}"}
    return AIMessage("", tool_calls=[call])


def build(
    checkpointer: BaseCheckpointSaver[str],
    model: Callable[[list[AnyMessage]], AIMessage],
    transfer: Callable[[int], None],
) -> Agent:
    @tool
    def pay(invoice: int) -> str:
        """Pays an invoice."""
        transfer(invoice)
        return f"paid {invoice}"

    def think(state: MessagesState) -> MessagesState:
        return {"messages": [model(state["messages"])]}

    graph = StateGraph(MessagesState)
    graph.add_node("model", think)
    graph.add_node("tools", ToolNode([pay]))
    graph.add_edge(START, "model")
    graph.add_conditional_edges("model", tools_condition)
    graph.add_edge("tools", "model")
    return graph.compile(checkpointer=checkpointer)
