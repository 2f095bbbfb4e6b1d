"""Renders a template without changing its text.

Airflow's native rendering parses every result as a Python literal, which turns "1.10" into 1.1 and "1,2" into a tuple.
"""

from __future__ import annotations

from collections import ChainMap
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, cast

from jinja2 import Environment, Undefined

if TYPE_CHECKING:
    from airflow.sdk import Context


def render_unparsed(source: str, context: Context, environment: Environment) -> object:
    """Returns a template's text. In a native environment, a template that is one expression returns its value."""
    if not _is_template(source, environment):
        # Jinja would drop a final line break, and replace carriage returns.
        return source
    environment = environment.overlay()
    # Macros and blocks join their output with this function.
    environment.concat = _join  # type: ignore[assignment]
    template = environment.from_string(source)
    # Template.render() would copy the context, and Airflow 2 warns of each deprecated variable that is read.
    variables = ChainMap(cast("dict[str, Any]", context), template.globals)
    return _join(template.root_render_func(template.new_context(cast("dict[str, Any]", variables), shared=True)))


def _is_template(source: str, environment: Environment) -> bool:
    starts = (environment.variable_start_string, environment.block_start_string, environment.comment_start_string)
    prefixes = (environment.line_statement_prefix, environment.line_comment_prefix)
    return any(marker and marker in source for marker in starts + prefixes)


def _join(output: Iterable[object]) -> object:
    parts = list(output)
    # An undefined variable raises its error only when it is converted to text.
    if len(parts) == 1 and not isinstance(parts[0], str | Undefined):
        return parts[0]
    return "".join(map(str, parts))
