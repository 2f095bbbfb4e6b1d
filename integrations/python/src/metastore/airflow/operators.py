"""Runs a job as an Airflow task."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any, NoReturn

from ..client import Client
from ..models.spec import RunSpec
from ._compat import (
    BaseOperator,
    BaseOperatorLink,
    TaskDeferralTimeout,
    XCom,
    conf,
    context_of_deferral_timeout,
    exceptions,
    iteration_of,
)
from ._runs import TaskRuns
from ._stops import task_continues
from ._templates import render_unparsed
from .hooks import DEFAULT_CONN_ID, MetastoreHook
from .triggers import MetastoreRunTrigger

if TYPE_CHECKING:
    from airflow.sdk import Context
    from airflow.sdk.types import TaskInstanceKey
    from jinja2 import Environment

_CONSOLE_KEY = "console_url"
_COLLECTION_FIELDS = {name for name, field in RunSpec.model_fields.items() if isinstance(field.default, tuple | dict)}


class ConsoleLink(BaseOperatorLink):
    """The button that opens a task's run in the web console."""

    name = "Metastore console"
    # Airflow stores a link under this key when the task ends. The operator stores it earlier, for the running task.
    xcom_key = _CONSOLE_KEY

    def get_link(self, operator: BaseOperator, *, ti_key: TaskInstanceKey) -> str:
        """Returns the URL, or nothing if the task has no run."""
        return str(XCom.get_value(ti_key=ti_key, key=_CONSOLE_KEY) or "")


class _Killed(BaseException):
    """Carries `on_kill` out of the signal handler, in which a call to Airflow could deadlock."""


class MetastoreRunOperator(BaseOperator):
    """Runs a job, copies its output to the task's log, and fails if the job fails.

    A retry attaches to the run of the previous try unless that run has failed. Clearing the task starts a new run, and
    stopping it cancels the run. The task returns the run's `trigger_id` and `job_id`.

    :param spec: A `RunSpec`, or a mapping with its fields. Templated.
    :param conn_id: The connection of type `metastore`. Templated.
    :param deferrable: Whether to wait in the triggerer. The default is Airflow's `default_deferrable`.
    :param poll_interval: The seconds between reads of the job's output.
    """

    template_fields = ("spec", "conn_id")
    template_fields_renderers = {"spec": "json"}  # noqa: RUF012 (the base class declares it for instances)
    operator_extra_links = (ConsoleLink(),)

    def __init__(
        self,
        *,
        spec: RunSpec | Mapping[str, Any],
        conn_id: str = DEFAULT_CONN_ID,
        deferrable: bool = conf.getboolean("operators", "default_deferrable", fallback=False),
        poll_interval: float = 2.0,
        **kwargs: Any,
    ) -> None:
        super().__init__(**kwargs)
        self.spec = spec.model_dump(exclude_defaults=True) if isinstance(spec, RunSpec) else spec
        self.conn_id = conn_id
        self.deferrable = deferrable
        self.poll_interval = poll_interval
        self._is_killed = self._is_interruptible = False

    @cached_property
    def hook(self) -> MetastoreHook:
        """The hook of the rendered `conn_id`."""
        return MetastoreHook(self.conn_id)

    def render_template(
        self, content: Any, context: Context, jinja_env: Environment | None = None, seen_oids: set[int] | None = None
    ) -> Any:
        """Keeps text as text, also with `render_template_as_native_obj`. Airflow calls this for each nested value too.

        Airflow still parses a template that stands for the whole spec, or for one of its lists or mappings.
        """
        environment = jinja_env or self.get_template_env()
        render_as_airflow = partial(super().render_template, context=context, jinja_env=environment, seen_oids=seen_oids)

        def render_value(value: object) -> object:
            if isinstance(value, str) and not value.endswith(tuple(self.template_ext)):
                return render_unparsed(value, context, environment)
            return render_as_airflow(value)

        def render_field(name: str, value: object) -> object:
            if name in _COLLECTION_FIELDS:
                return render_as_airflow(value)
            rendered = render_value(value)
            # A native template without output is None, which leaves the field unset.
            return render_as_airflow(value) if rendered == "" and value else rendered

        # Airflow lists the values that it has expanded a task over, which are not templates.
        if id(content) in (seen_oids or ()):
            return content
        if content is not self.spec:
            return render_value(content)
        if isinstance(content, dict):
            return {name: render_field(name, value) for name, value in content.items()}
        return render_as_airflow(content)

    def execute(self, context: Context) -> dict[str, str]:
        """Finds or submits the run, and waits for it here or in the triggerer."""
        spec = self.spec if isinstance(self.spec, RunSpec) else RunSpec.model_validate(self.spec)
        runs = self._runs(context)
        with self._cancelling_on_stop(context), self.hook.get_conn() as client:
            with self._interruptible():
                trigger_id = runs.attach_or_submit(client, spec, self.log)
            self._publish_link(context, client, trigger_id)
            with self._interruptible():
                if self.deferrable:
                    self._defer(context, trigger_id)
                for line in client.runs.follow(trigger_id, poll_interval=self.poll_interval):
                    self.log.info("[%s] %s", line.stream, line.text)
            return self._outcome(client, trigger_id)

    def execute_complete(self, context: Context, event: object, trigger_id: str) -> dict[str, str]:
        """Reports the outcome of the run whose trigger has fired."""
        with self.hook.get_conn() as client:
            # SQLite reuses the ids of triggers, so the event can be that of a try before a clear.
            if not client.runs.get(trigger_id).has_ended:
                self._defer(context, trigger_id)
            return self._outcome(client, trigger_id)

    def resume_execution(self, next_method: str, next_kwargs: dict[str, Any] | None, context: Context) -> Any:
        """Also cancels the run if the task has timed out while it was deferred."""
        with self._cancelling_on_stop(context):
            return super().resume_execution(next_method, next_kwargs, context)

    def on_kill(self) -> None:
        """Interrupts `execute`, which decides whether to cancel the run."""
        self._is_killed = True
        if self._is_interruptible:
            raise _Killed
        if context := context_of_deferral_timeout():
            self._cancel(context)

    @contextmanager
    def _interruptible(self) -> Iterator[None]:
        """Marks code that does not talk to Airflow's supervisor, so that `on_kill` can raise in it."""
        self._is_interruptible = True
        try:
            if self._is_killed:
                raise _Killed
            yield
        finally:
            self._is_interruptible = False

    @contextmanager
    def _cancelling_on_stop(self, context: Context) -> Iterator[None]:
        try:
            yield
        except (exceptions.AirflowTaskTimeout, TaskDeferralTimeout):
            self._cancel(context)
            raise
        # Airflow 2 raises its own exception after an `on_kill` that has returned.
        except (_Killed, exceptions.AirflowTaskTerminated):
            task = context["ti"]
            has_retries = task.try_number <= task.max_tries
            if has_retries and task_continues(task, self.log, in_loop=iteration_of(context) is not None):
                raise exceptions.AirflowException("the worker was stopped; the next try attaches to the run") from None
            self._cancel(context)
            raise exceptions.AirflowException("the task was stopped, and its run is cancelled") from None

    def _defer(self, context: Context, trigger_id: str) -> NoReturn:
        in_loop = iteration_of(context) is not None
        self.defer(
            trigger=MetastoreRunTrigger(trigger_id, self.conn_id, self.poll_interval, in_loop=in_loop),
            method_name="execute_complete",
            kwargs={"trigger_id": trigger_id},
            timeout=self.execution_timeout,
        )

    def _runs(self, context: Context) -> TaskRuns:
        return TaskRuns.of(context, self.hook.extra.namespace)

    def _cancel(self, context: Context) -> None:
        with self.hook.get_conn() as client:
            self._runs(context).cancel(client, self.log)

    def _publish_link(self, context: Context, client: Client, trigger_id: str) -> None:
        public = self.hook.extra.console_url
        url = f"{public.rstrip('/')}/ui/runs/{trigger_id}" if public else client.runs.console_url(trigger_id)
        self.log.info("Console: %s", url)
        context["ti"].xcom_push(key=_CONSOLE_KEY, value=url)

    def _outcome(self, client: Client, trigger_id: str) -> dict[str, str]:
        run = client.runs.wait(trigger_id)
        self.log.info("Run %s has finished", trigger_id)
        return {"trigger_id": run.trigger_id, "job_id": run.job_id}
