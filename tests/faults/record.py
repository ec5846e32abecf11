"""Sums of what many runs have found, by scenario, and the table that shows them."""

import collections
import json
import math
import re

SIMULATION = "simulation"
BEGIN, END = "<!-- figures: written by tests/faults/run -->", "<!-- end of figures -->"


def add(record, name, result):
    """Adds the result of some rounds to the sums of their scenario."""
    nothing = {"rounds": 0, "operations": 0, "undecided": 0, "violations": {}, "gaps_ms": {}}
    sums = record.setdefault(name, nothing)
    for figure in ("rounds", "operations", "undecided"):
        sums[figure] += result[figure]
    sums["violations"] = collections.Counter(sums["violations"]) + collections.Counter(result["violations"])
    # Two digits are enough, and keep the record short.
    gaps_ms = collections.Counter(str(int(float(f"{gap_ms:.2g}"))) for gap_ms in result["gaps_ms"])
    sums["gaps_ms"] = collections.Counter(sums["gaps_ms"]) + gaps_ms


def table(record):
    """The record as Markdown."""
    record = dict(record)
    simulated = record.pop(SIMULATION, None)
    sentence = ""
    if simulated:
        violations = sum(simulated["violations"].values())
        sentence = (
            f"Simulated: {simulated['rounds']:,} seeds with {simulated['operations']:,} operations, "
            f"{violations:,} violations."
        )
    if not record:
        return sentence
    lines = [
        ("scenario", "rounds", "operations", "violations", "longest gap, p50", "p99"),
        ("---", *["---:"] * 5),
    ]
    for name, sums in record.items():
        gaps_ms = sorted(int(gap_ms) for gap_ms, count in sums["gaps_ms"].items() for _ in range(count))
        longest = [gaps_ms[math.ceil(len(gaps_ms) * part) - 1] if gaps_ms else None for part in (0.5, 0.99)]
        p50, p99 = ("" if gap_ms is None else f"{gap_ms:,} ms" for gap_ms in longest)
        violations = sum(sums["violations"].values())
        lines.append((name, str(sums["rounds"]), f"{sums['operations']:,}", f"{violations:,}", p50, p99))
    if len(record) > 1:
        total = [sum(sums[figure] for sums in record.values()) for figure in ("rounds", "operations")]
        violations = sum(sum(sums["violations"].values()) for sums in record.values())
        lines.append(("all", f"{total[0]:,}", f"{total[1]:,}", f"{violations:,}", "", ""))
    widths = [max(map(len, column)) for column in zip(*lines)]
    lines = [[cell.ljust(width) for cell, width in zip(line, widths)] for line in lines]
    return "\n".join(f"| {' | '.join(line)} |" for line in lines) + (sentence and f"\n\n{sentence}")


def load(path):
    return json.loads(path.read_text()) if path.exists() else {}


def save(path, record):
    path.write_text(json.dumps(record, indent=1, sort_keys=True) + "\n")


def show(page, record):
    """Puts the table into a page, between its two comments."""
    text, count = re.subn(
        f"{re.escape(BEGIN)}.*{re.escape(END)}",
        lambda _: f"{BEGIN}\n\n{table(record)}\n\n{END}",
        page.read_text(),
        flags=re.DOTALL,
    )
    assert count == 1, f"{page} has no place for the figures"
    page.write_text(text)
