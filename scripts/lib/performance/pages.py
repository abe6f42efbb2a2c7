"""Turns the results of runs.py into the page, its charts and a section of the README. The templates have the text."""

# Only scripts/measure-performance installs the libraries.
# mypy: disable-error-code="import-not-found"

import re
import statistics
import sys
import textwrap
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import jinja2

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
# The folder of the results and the charts. The first run makes it.
FOLDER = Path("docs", "performance")
WIDTH = 120
# These runs count and do not time, so their results may be from another machine than the rest.
UNTIMED = {"ordered_cluster", "counts", "memory", "collections_memory", "hitrate"} | {
    f"instructions_{cores}" for cores in ("one", "two", "twenty")
}

# The rows of the commands that print no JSON.
ROW_PATTERNS = {
    "measure-applications": r"(?P<load>\S+) +(?P<server>GridKV|Valkey)(?:, (?P<rule>.+?))? +(?P<per_second>[\d.]+)"
    r"(?: +(?P<rate>[\d.]+ \(.+?\)) +[\d.]+ +(?P<cpu>[\d.]+ \(.+?\)))?.*",
    "count-instructions": r"(?P<case>\w+) +16 +(?P<count>\d+)",
    "gridkv-bench stalls": r"(?P<command>[A-Z]+) .*?  +1  +(?P<took>.+?)"
    r"  +(?P<waits>\d+(?: \d+)*)  +(?P<cpu>\d+(?: \d+)*)(?: +yes)?",
}


def row_pattern(command: str) -> str | None:
    return next((pattern for words, pattern in ROW_PATTERNS.items() if words in command), None)


@dataclass(frozen=True)
class RoundRatios:
    """Our figure divided by another one within each round: the median of those ratios, and their range."""

    median: float
    lowest: float
    highest: float

    def __str__(self) -> str:
        return f"{ratio(self.median)} ({ratio(self.lowest)} to {ratio(self.highest)})"

    @property
    def word(self) -> str:
        """What the ratios of two rates say about GridKV."""
        return "faster" if self.lowest > 1 else "slower" if self.highest < 1 else "about equal"


def beside(ours: dict[str, Any], theirs: dict[str, Any]) -> dict[str, Any]:
    """Compares the rates of two rows of `gridkv-bench compare` or `cluster`."""
    # A very short round of --smoke may finish no request.
    ratios = [own / (other or 1) for own, other in zip(ours["rounds"], theirs["rounds"], strict=True)]
    rate = RoundRatios(statistics.median(ratios), min(ratios), max(ratios))
    return {"ours": ours["median_per_second"], "theirs": theirs["median_per_second"], "rate": rate}


def applications(rows: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """GridKV's rows of scripts/measure-applications, with the fields that `beside` gives."""
    return [
        row
        | {"ours": float(row["per_second"])}
        | {"theirs": float(one(rows, load=row["load"], server="Valkey")["per_second"])}
        | {name: RoundRatios(*map(float, re.findall(r"[\d.]+", row[name]))) for name in ("rate", "cpu")}
        for row in where(rows, server="GridKV")
    ]


def figures(command: str, output: Any) -> Any:
    """A run's output as the templates see it. Raises ValueError if it has no figures, or those of failed requests."""
    if pattern := row_pattern(command):
        rows = [row.groupdict() for row in re.finditer(f"^{pattern}$", output, re.MULTILINE)]
        if not rows:
            raise ValueError("it has printed no row of figures")
        if refused := [row for row in rows if "took" in row and not row["took"][0].isdigit()]:
            raise ValueError(f"a request has failed: {refused[0]}")
        return applications(rows) if "measure-applications" in command else rows
    if "gridkv-bench chaos" not in command and re.search(r"'errors': [1-9]", str(output)):
        raise ValueError("requests have failed")
    return output


def where(rows: list[dict[str, Any]], **wanted: object) -> list[dict[str, Any]]:
    return [row for row in rows if all(row[key] == value for key, value in wanted.items())]


def one(rows: list[dict[str, Any]], **wanted: object) -> dict[str, Any]:
    found = where(rows, **wanted)
    if len(found) != 1:
        raise LookupError(f"{len(found)} rows have {wanted}, but the template needs one")
    return found[0]


def shown(units: dict[str, float], value: float | None) -> str:
    """Two digits, in the first unit that fits. A figure that does not apply leaves its cell empty."""
    if value is None:
        return ""
    value = float(f"{value:.2g}")
    unit = next((unit for unit, size in units.items() if value >= size), list(units)[-1])
    return f"{value / units[unit]:,.10g}{unit}"


def ratio(value: float | None) -> str:
    """Two digits, of which the last may be a zero, as in 1.0."""
    if value is None:
        return ""
    value = float(f"{value:.2g}")
    return f"{value:,.0f}" if value >= 10 or value == 0 else f"{value:#.2g}"


def span(values: list[float]) -> str:
    return " to ".join(dict.fromkeys(ratio(end(values)) for end in (min, max)))


def example(command: str) -> str:
    lines = ["   "]
    for word in re.findall(r"(?:--\S+ (?!-))?(?:'.*?'|\S+)", command):
        if len(lines[-1]) + len(word) + 3 > WIDTH:
            lines[-1:] = [lines[-1] + " \\", " " * 7]
        lines[-1] += f" {word}"
    return "\n".join(lines)


def filled(text: str, indent: str) -> str:
    """Links and code stay on one line, and so does a figure with its unit."""
    whole = r"\[.*?\]|`[^`]*`|\d (%|[kM]/s|[nµm]?s\b)"
    text = re.sub(whole, lambda found: found[0].replace(" ", "\0"), " ".join(text.split()))
    lines = textwrap.fill(text, WIDTH, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False)
    return lines.replace("\0", " ")


def wrapped(text: str) -> str:
    """Fills each paragraph and each item of a list, whatever the width of its figures."""
    blocks = text.strip().split("\n\n")
    for at, block in enumerate(blocks):
        if block.startswith("- "):
            blocks[at] = "\n".join(filled(item, "  ") for item in re.split(r"\n(?=- )", block))
        elif not block.startswith(("|", " ", "<")):
            blocks[at] = filled(block, "")
    return "\n\n".join(blocks) + "\n"


def draw(path: Path, title: str, panels: dict[str, dict[str, float]]) -> None:
    """Bars from 1, on a scale on which a half and a double are equally long."""
    import matplotlib
    from matplotlib.figure import Figure

    matplotlib.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "gridkv"})
    heights = [len(bars) for bars in panels.values()]
    figure = Figure(figsize=(8.5, 0.9 + 0.4 * len(heights) + 0.23 * sum(heights)), layout="constrained")
    figure.suptitle(title, fontweight="bold")
    grid = figure.subplots(len(panels), squeeze=False, sharex=True, height_ratios=heights)
    every = [1.0, *(value for bars in panels.values() for value in bars.values())]
    margin = 1.2 * (max(every) / min(every)) ** 0.08
    for axes, (name, bars) in zip(grid.flat, panels.items(), strict=True):
        values = list(bars.values())
        colors = ["#0072b2" if value < 1 else "#d55e00" for value in values]
        drawn = axes.barh([label.replace("`", "") for label in bars], [it - 1 for it in values], left=1, color=colors)
        axes.bar_label(drawn, [ratio(value) for value in values], padding=3)
        axes.set_xscale("log", base=2)
        axes.set(xlim=(min(every) / margin, max(every) * margin), ylim=(len(bars) - 0.4, -0.6))
        axes.xaxis.set_major_formatter("{x:g}")
        axes.axvline(1, color="black", linewidth=0.8)
        axes.set_title(name, loc="left", fontsize=10, fontweight="bold")
        axes.spines[["top", "right", "left"]].set_visible(False)
        axes.tick_params(left=False)
    axes.set_xlabel("Below 1 GridKV needs less than Valkey; above 1 it needs more")
    figure.savefig(path, metadata={"Date": None, "Creator": None})


def write(results: dict[str, Any], out: Path) -> None:
    machine = results["target"]["machine"]
    foreign = {name: result["machine"] for name, result in results.items() if result["machine"] != machine}
    if others := sorted(foreign.keys() - UNTIMED):
        sys.exit(f"error: these runs are from another machine than the run 'target': {' '.join(others)}")
    charts = {}

    def chart(name: str, title: str, panels: dict[str, dict[str, float]]) -> str:
        charts[name] = (title, panels)
        return f"![{title}](performance/{name}.svg)"

    templates = jinja2.Environment(
        loader=jinja2.FileSystemLoader(HERE),
        undefined=jinja2.StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
        extensions=["jinja2.ext.do"],
        keep_trailing_newline=True,
    )
    templates.filters.update(where=where, one=one, ratio=ratio, span=span, median=statistics.median)
    templates.filters.update(
        number=partial(shown, {"": 1}),
        rate=partial(shown, {" M/s": 1e6, " k/s": 1e3, "/s": 1}),
        us=partial(shown, {" s": 1e6, " ms": 1e3, " µs": 1, " ns": 1e-3}),
        ns=partial(shown, {" µs": 1e3, " ns": 1}),
        seconds=partial(shown, {" s": 1, " ms": 1e-3}),
        percent=partial(shown, {" %": 0.01}),
    )
    known = {name: figures(result["command"], result["output"]) for name, result in results.items()}
    known |= {
        "machine": machine,
        "other_processors": sorted({it["processor"] for it in foreign.values()} - {machine["processor"]}),
        "beside": beside,
        "chart": chart,
        "folder": FOLDER,
        "run": lambda *names: "\n".join(example(results[name]["command"]) for name in names),
        "row": lambda *cells: f"| {' | '.join(map(str, cells))} |",
    }
    templates.globals.update(known)
    page, front = (wrapped(templates.get_template(f"{name}.jinja").render()) for name in ("page", "readme"))
    readme, found = re.subn(r"(?ms)^## How fast\n.*?(?=\n## )", lambda _: front, (ROOT / "README.md").read_text())
    if found != 1:
        sys.exit("error: README.md needs one section 'How fast', and another section after it")
    for name, (title, panels) in charts.items():
        draw(out / FOLDER / f"{name}.svg", title, panels)
    (out / "docs/PERFORMANCE.md").write_text(page)
    (out / "README.md").write_text(readme)
