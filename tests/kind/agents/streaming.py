"""Streams with both official SDKs, in a Sandbox. They take their settings from the variables, as in any agent."""

import time

import anthropic
import openai

MESSAGES = [{"role": "user", "content": "Count to three."}]


def messages():
    with anthropic.Anthropic().messages.stream(model="mock", max_tokens=9, messages=MESSAGES) as stream:
        yield from stream.text_stream


def completions():
    for chunk in openai.OpenAI().chat.completions.create(model="mock", messages=MESSAGES, stream=True):
        yield chunk.choices[0].delta.content


def responses():
    for event in openai.OpenAI().responses.create(model="mock", input=MESSAGES, stream=True):
        yield event.delta


if __name__ == "__main__":
    for call in (messages, completions, responses):
        words, times = zip(*((word, time.monotonic()) for word in call()), strict=True)
        print(call.__name__, "streamed" if times[-1] - times[0] > 0.3 else "buffered", "".join(words))
