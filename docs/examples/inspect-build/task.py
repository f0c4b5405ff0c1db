"""An Inspect task whose image comes from the Dockerfile beside it. It calls no model, so it needs no API key."""

from inspect_ai import Task, task
from inspect_ai.dataset import Sample
from inspect_ai.scorer import includes
from inspect_ai.solver import Generate, Solver, TaskState, solver
from inspect_ai.util import sandbox


@solver
def read_note() -> Solver:
    """Answer with the file that the Dockerfile has written."""

    async def solve(state: TaskState, generate: Generate) -> TaskState:  # noqa: ARG001
        state.output.completion = await sandbox().read_file("/note.txt")
        return state

    return solve


@task
def note() -> Task:
    """Score 1 if the sample runs in the built image."""
    sample = Sample("What does the note say?", target="built with the image")
    return Task([sample], solver=read_note(), scorer=includes(), sandbox="docker", model="mockllm/model")
