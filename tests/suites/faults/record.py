"""Accumulates the results of many runs by scenario, and renders them as a Markdown table."""

import collections
import json
import re
import statistics
import textwrap

SIMULATION = "simulation"
BEGIN, END = "<!-- results: written by the faults suite -->", "<!-- end of results -->"


def add(record, name, result):
    """Adds the result of one run to its scenario's totals."""
    empty = {"rounds": 0, "operations": 0, "undecided": 0, "violations": {}, "gaps_ms": {}}
    totals = record.setdefault(name, empty)
    for field in ("rounds", "operations", "undecided"):
        totals[field] += result[field]
    totals["violations"] = collections.Counter(totals["violations"]) + collections.Counter(result["violations"])
    # Two significant digits keep the file short.
    gaps_ms = collections.Counter(str(int(float(f"{gap_ms:.2g}"))) for gap_ms in result["gaps_ms"])
    totals["gaps_ms"] = collections.Counter(totals["gaps_ms"]) + gaps_ms


def table(record):
    """The record as Markdown: the scenarios, the simulation, and a note for each scenario with violations."""
    scenarios = {name: totals for name, totals in record.items() if name != SIMULATION}
    paragraphs = [scenario_table(scenarios)] if scenarios else []
    if simulated := record.get(SIMULATION):
        paragraphs.append(
            f"Replication simulation: {simulated['rounds']:,} seeds, {simulated['operations']:,} operations, "
            f"{sum(simulated['violations'].values()):,} violations."
        )
    if notes := [violation_note(name, totals) for name, totals in record.items() if totals["violations"]]:
        paragraphs += ["The violations were:", "\n".join(notes)]
    return "\n\n".join(paragraphs)


def violation_note(name, totals):
    """A list item with a scenario's violations by kind."""
    kinds = ", ".join(f"{count:,} × {kind}" for kind, count in totals["violations"].items())
    return textwrap.fill(f"- `{name}`: {kinds}.", 120, subsequent_indent="  ")


def scenario_table(record):
    lines = [
        ("scenario", "rounds", "operations", "violations", "gap, median", "worst"),
        ("---", *["---:"] * 5),
    ]
    for name, totals in record.items():
        gaps_ms = sorted(int(gap_ms) for gap_ms, count in totals["gaps_ms"].items() for _ in range(count))
        gaps = [f"{pick(gaps_ms):,} ms" if gaps_ms else "" for pick in (statistics.median_high, max)]
        violations = sum(totals["violations"].values())
        lines.append((name, str(totals["rounds"]), f"{totals['operations']:,}", f"{violations:,}", *gaps))
    if len(record) > 1:
        total = [sum(totals[field] for totals in record.values()) for field in ("rounds", "operations")]
        violations = sum(sum(totals["violations"].values()) for totals in record.values())
        lines.append(("all", f"{total[0]:,}", f"{total[1]:,}", f"{violations:,}", "", ""))
    widths = [max(map(len, column)) for column in zip(*lines)]
    lines = [[cell.ljust(width) for cell, width in zip(line, widths)] for line in lines]
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)


def load(path):
    return json.loads(path.read_text()) if path.exists() else {}


def save(path, record):
    path.write_text(json.dumps(record, indent=1, sort_keys=True) + "\n")


def update_page(page, record):
    """Replaces the text between the page's two marker comments with the table."""
    text, count = re.subn(
        f"{re.escape(BEGIN)}.*{re.escape(END)}",
        lambda _: f"{BEGIN}\n\n{table(record)}\n\n{END}",
        page.read_text(),
        flags=re.DOTALL,
    )
    assert count == 1, f"{page} lacks the markers {BEGIN} and {END}"
    page.write_text(text)
