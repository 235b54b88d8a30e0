// A live chart of the samples of the status.

import { clock } from "../lib/format.js";
import { html, useLayoutEffect, useRef, useSize, useState } from "../lib/ui.js";
import { Card } from "./widgets.js";

const HEIGHT = 150;
const SPAN_MS_MIN = 60_000;

/** These read well on both themes, so a change of theme needs no redraw. */
export const COLOURS = { blue: "#6470e8", teal: "#12a594", amber: "#dd8f10", red: "#e5484d" };
const AXIS = {
  stroke: "#808899",
  font: "11px Inter, system-ui, sans-serif",
  ticks: { show: false },
};

const POWERS_OF_TWO = Array.from({ length: 50 }, (_, exponent) => 2 ** exponent);
const STEPS = [1, 10, 100, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8].flatMap((it) => [it, 2 * it, 5 * it]);

/** Returns the indices of the figures between two gaps, which no line would show. */
const isolated = (plot, series) =>
  plot.data[series].flatMap((it, at, all) =>
    it != null && all[at - 1] == null && all[at + 1] == null ? [at] : [],
  );

function options(lines, format, isBytes, onCursor) {
  // A label at the right edge would be cut off.
  const times = (plot, values) =>
    values.map((it) =>
      plot.valToPos(it, "x") < plot.bbox.width / devicePixelRatio - 22 ? clock(it) : "",
    );
  const line = ({ colour }) => ({
    stroke: colour,
    fill: `${colour}18`,
    width: 1.75,
    points: { show: false, size: 4, fill: colour, filter: isolated },
  });
  return {
    width: 0,
    height: HEIGHT,
    padding: [8, 4, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false } },
    hooks: { setCursor: [(plot) => onCursor(plot.cursor.idx)] },
    scales: {
      x: { time: false, range: (_, min, max) => [Math.min(min, max - SPAN_MS_MIN), max] },
      y: { range: (_, min, max) => [0, Math.max(4, max * 1.15)] },
    },
    axes: [
      {
        ...AXIS,
        size: 24,
        space: 80,
        grid: { show: false },
        incrs: [15e3, 3e4, 6e4, 12e4, 3e5, 6e5, 9e5, 12e5, 18e5, 36e5],
        values: times,
      },
      {
        ...AXIS,
        size: isBytes ? 70 : 52,
        space: 28,
        grid: { stroke: "#80889926", width: 1 },
        incrs: isBytes ? POWERS_OF_TWO : STEPS,
        values: (_, values) => values.map((it) => (it ? format(it) : "0")),
      },
    ],
    series: [{}, ...lines.map(line)],
  };
}

/** Each of `lines` has the `name` of a figure of the samples, a `label` and a `colour`. */
export function Chart({ title, note, samples, lines, format, isBytes, absent = () => "unknown" }) {
  const [ref, { width }] = useSize();
  const plot = useRef();
  const [cursor, setCursor] = useState(null);
  useLayoutEffect(() => {
    plot.current = new uPlot(options(lines, format, isBytes, setCursor), [[]], ref.current);
    return () => plot.current.destroy();
  }, []);
  useLayoutEffect(() => {
    const column = (name) => samples.map((it) => it[name] ?? null);
    plot.current.setSize({ width, height: HEIGHT });
    plot.current.setData([column("time"), ...lines.map((it) => column(it.name))]);
  }, [samples, width]);
  const shown = samples[cursor] ?? samples.at(-1);
  const aside = html`<small>${samples[cursor] ? clock(shown.time) : note}</small>`;
  return html`<${Card} title=${title} aside=${aside}>
    <dl class="readings">
      ${lines.map(
        ({ name, label, colour }) => html`<div>
          <dt><i class="swatch" style=${{ background: colour }} />${label}</dt>
          <dd>${shown[name] == null ? absent(shown) : format(shown[name])}</dd>
        </div>`,
      )}
    </dl>
    <div class="chart" ref=${ref} aria-hidden="true" />
  <//>`;
}
