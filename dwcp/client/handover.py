"""Keeps the source's record of a cutover; see `streams.mirror.cutover.departures`."""

import contextlib
from http import HTTPStatus

from dwcp.client.stranded import Post
from schemas.errors import NodeError
from streams.mirror.cutover.answers import HandoverAnswer
from streams.mirror.cutover.plan import UNDOING, HandoverAction, HandoverRequest, Plan


def is_unavailable(error: NodeError) -> bool:
    """Tell a region that does not answer, or has no Kafka, from one that refuses a request."""
    return error.status is None or error.status >= HTTPStatus.INTERNAL_SERVER_ERROR


class SourceRecord:
    """For one command. Its coroutines raise NodeError.

    Attributes:
        is_aborted: The source has refused to go on.
        is_kept: This command tells the source what it does.
    """

    def __init__(self, source: Post | None) -> None:
        self.is_aborted = False
        self.is_kept = False
        self._source = source
        self._attempt = 0

    async def probe(self, plan: Plan) -> list[str]:
        """Find out whether the source can keep a record; returns warnings."""
        if self._source is None or plan.promoted:
            return []
        try:
            await self._tell(plan, HandoverAction.BEGIN, "?dry_run=true")
        except NodeError as error:
            if plan.failback or not plan.is_direct:
                raise
            return [f"{plan.source} keeps no record, so --abort needs {plan.target}: {error}"]
        self.is_kept = True
        return []

    async def begin(self, plan: Plan) -> None:
        """Announce the cutover before anything changes in the source."""
        if self.is_kept:
            self._attempt = (await self._tell(plan, HandoverAction.BEGIN)).attempt

    async def confirm(self, plan: Plan, action: HandoverAction = HandoverAction.CONFIRM) -> None:
        """Raise if the source has aborted alone, which the target does not learn."""
        if not self._attempt:
            return
        try:
            await self._tell(plan, action)
        except NodeError as error:
            self.is_aborted = error.status == HTTPStatus.BAD_REQUEST
            raise

    async def end(self, plan: Plan) -> None:
        """Say that nothing is left to take back."""
        self.is_kept = False
        if self._source is not None:
            with contextlib.suppress(NodeError):  # the next cutover replaces the record
                await self._tell(plan, HandoverAction.END)
                self.is_kept = True

    async def abort(self, target: str, topic: str, query: str) -> HandoverAnswer:
        """Have the source lift its fence and keep its groups, without the target."""
        request = HandoverRequest(target=target, topic=topic, action=HandoverAction.ABORT)
        return await self._post(request, query)

    async def _tell(self, plan: Plan, action: HandoverAction, query: str = "") -> HandoverAnswer:
        request = HandoverRequest(
            target=plan.target,
            topic=plan.topic,
            action=action,
            attempt=self._attempt,
            is_new=plan.step in (None, *UNDOING),
            topics=plan.topics,
            groups=plan.groups,
        )
        return await self._post(request, query)

    async def _post(self, request: HandoverRequest, query: str = "") -> HandoverAnswer:
        if self._source is None:
            raise NodeError("name a node of the source with --source-url")
        answer = await self._source("/mirror/handover" + query, request.model_dump(mode="json"))
        return HandoverAnswer.model_validate(answer)
