"""Plays a model that asks an agent for one tool call, and says that it is done once it has seen the result."""

import json
import uuid
from typing import NamedTuple

# Only a shell that has run the command can produce the result. `env` shows the model all that the agent was given.
COMMAND = "echo result-$((6 * 7)); env"
RESULT = "result-42"
DONE = "The turn is done."
PAGE_HOST = "page.test"  # If the task names it, the model asks Claude Code to fetch a page from there instead.
USAGE = {"input_tokens": 1, "output_tokens": 1}


class Call(NamedTuple):
    tool: str
    arguments: dict[str, str] | str  # Codex can also take a script.


def next_step(request):
    """Return a tool call, or the text of the answer."""
    text = json.dumps(request)
    tools = set(tool_names(request))
    if RESULT in text:
        return DONE
    if PAGE_HOST in text and tools:
        has_fetched = '"tool_result"' in text
        return DONE if has_fetched else Call("WebFetch", {"url": f"https://{PAGE_HOST}/", "prompt": "Read it."})
    if "exec_command" in tools:
        return Call("exec_command", {"cmd": COMMAND})
    if "exec" in tools:
        return Call("exec", f"text(await tools.exec_command({json.dumps({'cmd': COMMAND})}))")
    for name in tools & {"bash", "Bash"}:
        return Call(name, {"command": COMMAND, "description": "Show the variables"})
    return "No shell was offered."  # An agent also asks for such things as a title.


def tool_names(part):
    """Yield the name of each tool that a request offers. Codex nests them, and may put them into its input."""
    if isinstance(part, dict):
        yield from (tool["name"] for tool in part.get("tools", ()) if "name" in tool)
        part = list(part.get("input", ())) + list(part.get("tools", ()))
    for each in part if isinstance(part, list) else ():
        yield from tool_names(each)


def message_events(step):
    """Yield a step in the format of Anthropic's Messages API."""
    if isinstance(step, Call):
        block = {"type": "tool_use", "id": new_id(), "name": step.tool, "input": {}}
        delta = {"type": "input_json_delta", "partial_json": json.dumps(step.arguments)}
        stop_reason = "tool_use"
    else:
        block = {"type": "text", "text": ""}
        delta = {"type": "text_delta", "text": step}
        stop_reason = "end_turn"
    message = {"id": new_id(), "type": "message", "role": "assistant", "model": "mock", "content": [], "usage": USAGE}
    yield {"type": "message_start", "message": message}
    yield {"type": "content_block_start", "index": 0, "content_block": block}
    yield {"type": "content_block_delta", "index": 0, "delta": delta}
    yield {"type": "content_block_stop", "index": 0}
    yield {"type": "message_delta", "delta": {"stop_reason": stop_reason}, "usage": USAGE}
    yield {"type": "message_stop"}


def response_events(step):
    """Yield a step in the format of OpenAI's Responses API."""
    item = {"id": new_id(), "status": "completed"} | response_item(step)
    response = {"id": new_id(), "created_at": 0, "model": "mock"}
    yield {"type": "response.created", "response": response}
    if isinstance(step, Call):
        yield {"type": "response.output_item.added", "output_index": 0, "item": item}
    else:
        yield {"type": "response.output_item.added", "output_index": 0, "item": item | {"content": []}}
        yield {"type": "response.output_text.delta", "item_id": item["id"], "output_index": 0, "delta": step}
    yield {"type": "response.output_item.done", "output_index": 0, "item": item}
    yield {"type": "response.completed", "response": response | {"usage": USAGE | {"total_tokens": 2}}}


def response_item(step):
    match step:
        case Call(tool, str(script)):
            return {"type": "custom_tool_call", "call_id": new_id(), "name": tool, "input": script}
        case Call(tool, arguments):
            return {"type": "function_call", "call_id": new_id(), "name": tool, "arguments": json.dumps(arguments)}
    return {"type": "message", "role": "assistant", "content": [{"type": "output_text", "text": step}]}


def new_id():
    return uuid.uuid4().hex


EVENTS = {"/v1/messages": message_events, "/v1/responses": response_events}


def answer_to(request):
    """Return the stream of events for a request that has reached the mock host."""
    path, _, _ = request.path.partition("?")
    events = EVENTS[path](next_step(json.loads(request.body)))
    return "".join(f"event: {event['type']}\ndata: {json.dumps(event)}\n\n" for event in events).encode()
