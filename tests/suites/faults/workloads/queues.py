"""Job queues: no element is lost, delivered twice or out of order."""

import collections
import dataclasses
import math
from collections.abc import Iterator

from faults.workloads.session import Call, Query, Session, Violation, Words, key_prefixes

BLOCK_S = 0.05


@dataclasses.dataclass
class Queue:
    """The recorded operations on one list."""

    key: str
    # The destination of LMOVE, or None if elements are popped.
    destination: str | None = None
    pushes: dict[str, Call] = dataclasses.field(default_factory=dict)
    # Their replies are elements, or None.
    pops: list[Call] = dataclasses.field(default_factory=list)

    def push(self, session: Session) -> None:
        element = session.unique_value()
        self.pushes[element] = session.call("RPUSH", self.key, element)

    def pop(self, session: Session, *, blocks: bool) -> None:
        if self.destination:
            words = (self.key, self.destination, "LEFT", "RIGHT")
            call = session.call("BLMOVE", *words, BLOCK_S) if blocks else session.call("LMOVE", *words)
        elif not blocks:
            call = session.call("LPOP", self.key)
        elif (call := session.call("BLPOP", self.key, BLOCK_S)).reply:
            if call.reply[0] != self.key:
                session.violations.append(("popped from the wrong list", f"{self.key}: {call}"))
            call = dataclasses.replace(call, reply=call.reply[1])
        self.pops.append(call)

    def violations(self, remaining: list[str], moved: list[str]) -> Iterator[Violation]:
        """Checks the records against the final contents: `remaining` in the list, `moved` in its destination."""
        taken = {call.reply: call for call in self.pops if call.reply}
        delivered = [call.reply for call in self.pops if call.reply]
        unknown = sum(call.is_unknown for call in self.pops)
        present = collections.Counter((moved if self.destination else delivered) + remaining)
        for element, times in (collections.Counter(delivered + remaining) | present).items():
            if times > 1:
                yield "element delivered twice", f"{self.key} {element}"
            if element not in self.pushes or self.pushes[element].is_rejected:
                yield "rejected push applied", f"{self.key} {element}"
        if self.destination:
            for element in taken.keys() - set(moved):
                yield "acknowledged move undone", f"{self.key} {taken[element]}"
            if len(moved) > len(delivered) + unknown:
                yield "rejected move applied", f"{self.key}: {len(moved)} moved, {len(delivered)} acknowledged"
        lost = [it for it, call in self.pushes.items() if call.is_acknowledged and it not in present]
        # A pop without a reply may have removed an element. A move always leaves it in the destination.
        if len(lost) > (0 if self.destination else unknown):
            yield "element lost", f"{self.key}: {len(lost)}, such as {lost[0]}: {self.pushes[lost[0]]}"
        yield from self.order_violations(moved + remaining)

    def order_violations(self, elements: list[str]) -> Iterator[Violation]:
        """An element may not follow one whose push began after its own was acknowledged."""
        latest_s = -math.inf
        for element in elements:
            if push := self.pushes.get(element):
                if push.is_acknowledged and push.ended_s < latest_s:
                    yield "elements out of order", f"{self.key} {element}: {push}"
                latest_s = max(latest_s, push.started_s)


class Queues:
    def __init__(self, name: str) -> None:
        prefixes = key_prefixes(f"{name}:q")
        self._queues = [Queue(f"{it}popped") for it in prefixes]
        self._queues += [Queue(f"{it}source", f"{it}destination") for it in prefixes]

    def prepare(self, query: Query) -> None:
        """Lists begin empty."""

    def step(self, session: Session) -> None:
        queue = session.rng.choice(self._queues)
        if session.rng.random() < 0.55:
            queue.push(session)
        else:
            queue.pop(session, blocks=session.rng.random() < 0.7)

    def violations(self, query: Query) -> Iterator[Violation]:
        for queue in self._queues:
            moved = query("LRANGE", queue.destination, 0, -1) if queue.destination else []
            yield from queue.violations(query("LRANGE", queue.key, 0, -1), moved)

    def read_requests(self) -> list[Words]:
        return [("LRANGE", key, 0, -1) for it in self._queues for key in (it.key, it.destination) if key]
