// Time series charts with axes, a legend and deployment markers. Lines are SVG that stretches to fit, and labels are
// HTML, so that they keep their size.
import { withQuery } from './api.js';
import { button, message, queryView } from './components.js';
import { h, update } from './dom.js';
import { formatBytes, formatTime } from './format.js';
import { useQuery } from './query.js';

const MINUTE_MS = 60_000;
const SPAN_MIN_MS = 6 * MINUTE_MS;
const RANGES = [[15, '15 min'], [60, '1 hour'], [1440, '24 hours']];
// The smallest top of each axis, so that noise on an idle service does not look like a spike.
const AXIS_MIN = { cores: 0.1, bytes: 16 << 20, 'req/s': 1, '%': 4, ms: 10 };
const INTERVALS = 4;
// The range of coordinates. They are integers, which are faster to format than fractions.
const SIZE = 10_000;

// `pointer` is the hovered fraction of the time axis, which all charts share.
const state = { minutes: 60, pointer: null };

// The charts of each response, with the state that they were drawn for.
const grids = new WeakMap();

export function useCharts(kind, id) {
  const url = withQuery('/api/charts', { kind, id, day: Number(state.minutes > 60) });
  return useQuery(`charts ${kind} ${id}`, url, { intervalMs: 30_000, isLive: false });
}

export function charts(kind, id) {
  const query = useCharts(kind, id);
  if (query.error?.status === 403) return null;
  return h('section', { class: 'column metrics' },
    h('div', { class: 'row spread' }, h('h2', {}, 'Metrics'),
      h('div', { class: 'segmented', role: 'group', 'aria-label': 'Time range' }, RANGES.map(([minutes, label]) =>
        button(label, () => update(state, { minutes }), { 'aria-pressed': String(minutes === state.minutes) })))),
    queryView(query, cachedGrid));
}

function cachedGrid(data) {
  const key = `${state.minutes} ${state.pointer}`;
  if (grids.get(data)?.key !== key) grids.set(data, { key, grid: chartGrid(data) });
  return grids.get(data).grid;
}

function chartGrid({ to_ms: to, charts: specs = [], deployments = [], notes = [] }) {
  // The time axis begins at the first sample, so that a new service's charts are not mostly empty.
  const firstSamples = specs.flatMap(({ series = [] }) => series.map(({ points }) => points.find(([, value]) => value !== null)?.[0] ?? to));
  const from = Math.max(to - state.minutes * MINUTE_MS, Math.min(to - SPAN_MIN_MS, ...firstSamples));
  return [
    h('div', { class: 'charts' }, specs.map((spec) => chart(spec, from, to, deployments))),
    notes.map((note) => h('p', { class: 'muted small' }, message(note))),
  ];
}

// The top of an axis that starts at zero and has round ticks.
function axisMax(peak, unit) {
  const step = Math.max(peak, AXIS_MIN[unit] || 1) / INTERVALS;
  const [base, factors] = unit === 'bytes' ? [2, [1, 1.5, 2]] : [10, [1, 1.5, 2, 2.5, 5, 10]];
  const magnitude = base ** Math.floor(Math.log(step) / Math.log(base));
  return INTERVALS * magnitude * factors.find((factor) => factor * magnitude >= step);
}

function formatValue(value, unit) {
  if (unit === 'bytes') return formatBytes(value);
  const number = value >= 100 ? Math.round(value) : +(+value.toPrecision(3)).toFixed(3);
  return unit === '%' ? `${number}%` : `${number} ${number === 1 && unit === 'cores' ? 'core' : unit}`.trim();
}

function chart({ title, unit, limit, series: allSeries = [] }, from, to, deployments) {
  const series = allSeries.map(({ name, points }) => ({ name, points: points.filter(([at]) => at >= from) }));
  const values = series.flatMap(({ points }) => points.map(([, value]) => value)).filter((value) => value !== null);
  const peak = Math.max(0, ...values);
  const max = axisMax(Math.max(peak, limit || 0), unit);
  const x = (at) => Math.round(Math.min(1, (at - from) / (to - from)) * SIZE);
  const y = (value) => Math.round((1 - value / max) * SIZE);
  const horizontal = (value, style) => h('line', { class: style, x1: 0, x2: SIZE, y1: y(value), y2: y(value) });
  const vertical = (at, style) => h('line', { class: style, x1: x(at), x2: x(at), y1: 0, y2: SIZE });
  const ticks = Array.from({ length: INTERVALS + 1 }, (_, index) => max * (1 - index / INTERVALS));
  const markers = deployments.filter(({ at_ms }) => at_ms >= from);
  const hovered = state.pointer !== null && from + state.pointer * (to - from);
  const marker = hovered && markers.findLast(({ at_ms }) => Math.abs(x(at_ms) - x(hovered)) < 0.015 * SIZE);
  const summary = values.length ? `Peak ${formatValue(peak, unit)}` : 'No data';
  return h('figure', { class: 'card chart' },
    h('figcaption', {}, h('b', {}, title), unit !== 'bytes' && h('span', {}, unit),
      h('span', { class: 'readout' }, hovered ? [marker && `${marker.label} · `, formatTime(hovered)] : summary)),
    h('div', { class: 'y-axis' }, ticks.map((tick) => h('span', {}, formatValue(tick, unit === 'bytes' ? unit : '')))),
    h('svg', {
      viewBox: `0 0 ${SIZE} ${SIZE}`, preserveAspectRatio: 'none', role: 'img', 'aria-label': `${title}: ${summary}`,
      onpointermove: trackPointer, onpointerleave: () => update(state, { pointer: null }),
    },
    ticks.map((tick) => horizontal(tick, 'grid')),
    limit > 0 && horizontal(limit, 'limit'),
    markers.map(({ at_ms }) => vertical(at_ms, 'deployment')),
    series.map(({ points }, index) => segments(points).map((segment) => {
      const line = `M${segment.map(([at, value]) => `${x(at)} ${y(value)}`).join('L')}h0`;
      return [
        series.length === 1 && h('path', { class: 'area series-0', d: `${line}V${SIZE}H${x(segment[0][0])}z` }),
        h('path', { class: `series-${index % 8}`, d: line }),
      ];
    })),
    hovered && vertical(hovered, 'pointer')),
    h('div', { class: 'x-axis' }, [0, 1, 2, 3].map((index) => h('span', {}, formatTime(from + (to - from) * index / 3).slice(0, 5)))),
    h('ul', { class: 'legend' },
      series.map(({ name, points }, index) => {
        const value = valueAt(points, hovered || to);
        return legendItem(`series-${index % 8}`, name, value === undefined ? '–' : formatValue(value, unit));
      }),
      limit > 0 && legendItem('limit', 'Limit', formatValue(limit, unit)),
      markers.length > 0 && legendItem('deployment', 'Deployment')));
}

const legendItem = (style, name, value) => h('li', {}, h('i', { class: style }), name, h('b', {}, value));

function trackPointer({ currentTarget, clientX }) {
  const { left, width } = currentTarget.getBoundingClientRect();
  update(state, { pointer: (clientX - left) / width });
}

// The last sample before a time, unless it is more than three intervals old.
function valueAt(points, time) {
  const interval = points.length > 1 ? points[1][0] - points[0][0] : MINUTE_MS;
  return points.findLast(([at, value]) => value !== null && at <= time && at >= time - 3 * interval)?.[1];
}

// Splits a series at missing samples, which must not be drawn as zero.
function segments(points) {
  const all = [[]];
  for (const point of points) {
    if (point[1] === null) all.push([]);
    else all.at(-1).push(point);
  }
  return all.filter((segment) => segment.length);
}
