"""How an accepted difference is described and applied."""

import re
from collections.abc import Callable
from dataclasses import dataclass

from harness import Frame

from .replies import show

TARGETS = ("standalone", "proxy", "8.8", "7.0")


class Diverged(Exception):
    """An accepted difference has left the servers with different data."""


@dataclass
class Rule:
    """Applies to commands whose upper-case text starts with the pattern `command`, if all the tags in `when` hold.

    It accepts replies that start with the patterns `theirs` and `ours`, or that are equal in `view`: a function, or a
    pattern of text to ignore. With none of the three, the command is not sent, because the data would diverge.
    Where only the replies can tell that, `diverges` ends the program.

    The runner also asks about (MESSAGES), (INTERLEAVING) and (INVALIDATIONS), each followed by the step's commands,
    and about (EVENT). A client that must avoid an event reconnects before it. The tags are those of `Run`.
    """

    command: str
    theirs: str = ""
    ours: str = ""
    view: Callable[[Frame], Frame] | str = ""
    when: str = ""
    diverges: bool = False

    def __post_init__(self) -> None:
        self.pattern = re.compile(f"(?s)({self.command})( |$)")
        self.tags = set(self.when.split())

    def applies(self, text: str, tags: set[str]) -> bool:
        return self.tags <= tags and bool(self.pattern.match(text))


class Difference:
    def __init__(self, name: str, reason: str, *rules: Rule) -> None:
        self.name = name
        self.reason = reason
        self.rules = rules


class Accepted:
    def __init__(self, differences: list[Difference]) -> None:
        self.rules = [rule for difference in differences for rule in difference.rules]
        self.avoided = [rule for rule in self.rules if not (rule.theirs or rule.ours or rule.view)]

    def avoids(self, text: str, tags: set[str]) -> bool:
        return any(rule.applies(text, tags) for rule in self.avoided)

    def explains(self, text: str, tags: set[str], theirs: Frame, ours: Frame) -> bool:
        rules = [rule for rule in self.rules if rule.applies(text, tags)]
        for rule in rules:
            if (rule.theirs or rule.ours) and re.match(rule.theirs, show(theirs)) and re.match(rule.ours, show(ours)):
                if rule.diverges:
                    raise Diverged
                return True
            if callable(rule.view):
                theirs, ours = rule.view(theirs), rule.view(ours)
        ignored = "|".join(rule.view for rule in rules if rule.view and isinstance(rule.view, str))
        return theirs == ours or (
            bool(ignored) and re.sub(ignored, "", show(theirs)) == re.sub(ignored, "", show(ours))
        )
