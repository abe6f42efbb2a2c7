// Turns values into text and elements. A string only ever becomes a text node, never markup.

/** @typedef {Node | string} Content */

/** @param {string} id */
export function byId(id) {
  const found = document.getElementById(id);
  if (!found) throw new Error(`the page has no #${id}`);
  return found;
}

/** @type {(name: string, classes: string, ...content: Content[]) => HTMLElement} */
export const element = (name, classes, ...content) => {
  const made = document.createElement(name);
  if (classes) made.className = classes;
  made.append(...content);
  return made;
};

/**
 * Gives `parent` this content. What is the same stays, and so does the reader's selection in it.
 * @param {Node} parent
 * @param {Content[]} content
 */
export function fill(parent, ...content) {
  const old = [...parent.childNodes];
  const wanted = content.filter(Boolean).map((part) => (typeof part === "string" ? new Text(part) : part));
  wanted.forEach((node, at) => {
    if (!old[at]) parent.appendChild(node);
    else if (old[at].cloneNode().isEqualNode(node.cloneNode())) fill(old[at], ...node.childNodes);
    else old[at].replaceWith(node);
  });
  old.slice(wanted.length).forEach((node) => node.remove());
}

/**
 * A picture that stretches to its box.
 * @param {number} width
 * @param {number} height
 * @param {Iterable<[classes: string, outline: string]>} paths
 */
export function picture(width, height, paths) {
  const svg = document.createElementNS("http://www.w3.org/2000/svg", "svg");
  svg.setAttribute("viewBox", `0 0 ${width} ${height}`);
  svg.setAttribute("preserveAspectRatio", "none");
  for (const [classes, outline] of paths) {
    const path = svg.appendChild(document.createElementNS(svg.namespaceURI, "path"));
    path.setAttribute("class", classes);
    path.setAttribute("d", outline);
  }
  return svg;
}

/**
 * @template Row
 * @typedef {[title: string, classes: string, cell: (row: Row) => Content]} Column
 */

/** @type {<Row>(rows: Row[], columns: Column<Row>[]) => HTMLElement} */
export const table = (rows, columns) => {
  const head = element("tr", "", ...columns.map(([title, classes]) => element("th", classes, title)));
  const cells = rows.map((row) => columns.map(([, classes, cell]) => element("td", classes, cell(row))));
  const body = element("tbody", "", ...cells.map((row) => element("tr", "", ...row)));
  return element("table", "", element("thead", "", head), body);
};

/** One of the columns of a picture, chosen by pointer or keyboard. */
export class Cursor {
  /** @type {number | null} */
  at = null;
  columns = 1;

  /** @param {() => void} draw */
  constructor(draw) {
    this.draw = draw;
  }

  /** @param {number | null} to */
  move(to) {
    this.at = to === null ? null : Math.max(0, Math.min(this.columns - 1, Math.floor(to)));
    this.draw();
  }

  /** @param {HTMLElement} box */
  attach(box) {
    box.onpointerdown = box.onpointermove = (event) => {
      const { left, width } = box.getBoundingClientRect();
      this.move(((event.clientX - left) / width) * this.columns);
    };
    box.onpointerleave = (event) => {
      if (event.pointerType === "mouse") this.move(null);
    };
    box.onblur = () => this.move(null);
    box.onkeydown = (event) => {
      const [left, right] = this.at === null ? [this.columns, 0] : [this.at - 1, this.at + 1];
      const to = { ArrowLeft: left, ArrowRight: right, Home: 0, End: this.columns, Escape: null }[event.key];
      if (to === undefined || event.altKey || event.metaKey) return;
      event.preventDefault();
      this.move(to);
    };
  }

  /**
   * Tells a screen reader what is chosen.
   * @param {HTMLElement} box
   * @param {string} text
   */
  describe(box, text) {
    box.setAttribute("aria-valuemax", String(this.columns - 1));
    box.setAttribute("aria-valuenow", String(this.at ?? 0));
    box.setAttribute("aria-valuetext", text);
  }
}

/** @type {(text: string) => Content[]} A sentence whose `commands` are set as code. */
export const sentence = (text) => text.split("`").map((part, at) => (at % 2 ? element("code", "", part) : part));

/** @type {(...parts: (string | false | null)[]) => string} */
export const dotted = (...parts) => parts.filter(Boolean).join(" · ");

/** @type {(value: number) => string} */
export const whole = (value) => Math.round(value).toLocaleString("en");

/** @type {(count: number, noun: string) => string} */
export const counted = (count, noun) => `${whole(count)} ${noun}${count === 1 ? "" : "s"}`;

/** @type {(step: number, units: string[]) => (value: number) => string} Three digits, in the unit that fits. */
const scaled = (step, units) => (value) => {
  let unit = 0;
  for (; value >= 999.5 && unit < units.length - 1; unit++) value /= step;
  return `${Number(value.toPrecision(3))}${units[unit]}`;
};
export const short = scaled(1000, ["", "k", "M", "G"]);
export const bytes = scaled(1024, [" B", " KiB", " MiB", " GiB", " TiB"]);
export const nanoseconds = scaled(1000, [" ns", " µs", " ms", " s"]);

/** @param {number} seconds */
export function age(seconds) {
  if (seconds < 120) return `${seconds} s`;
  if (seconds < 2 * 3600) return `${Math.floor(seconds / 60)} min`;
  return seconds < 2 * 86400 ? `${Math.floor(seconds / 3600)} h` : `${Math.floor(seconds / 86400)} days`;
}
