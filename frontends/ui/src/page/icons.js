// Line icons on a 20 × 20 grid.
import { h } from './dom.js';

const circle = (x, y, r) => `M${x - r} ${y}a${r} ${r} 0 1 0 ${2 * r} 0a${r} ${r} 0 1 0 ${-2 * r} 0`;
const box = (x, y, width, height) => `M${x} ${y}h${width}v${height}h${-width}z`;
const hexagon = (x, y) => `M${x} ${y}l3 1.7v3.6l-3 1.7-3-1.7v-3.6z`;
const RING = circle(10, 10, 7.5);

const PATHS = {
  logo: hexagon(10, 2) + hexagon(5.5, 10) + hexagon(14.5, 10),
  overview: box(3, 3, 5.5, 7) + box(11.5, 3, 5.5, 4) + box(3, 13, 5.5, 4) + box(11.5, 10, 5.5, 7),
  logs: 'M3 4h14M3 8h9M3 12h14M3 16h7',
  events: 'M2 10h3.5l2.5-6 4 12 2.5-6H18',
  stack: 'M10 2.5l7.5 4-7.5 4-7.5-4zM2.5 10l7.5 4 7.5-4M2.5 13.5l7.5 4 7.5-4',
  service: 'M10 2l7 4v8l-7 4-7-4V6zM3 6l7 4 7-4M10 10v8',
  task: `${box(2, 5, 16, 10)}M6 8v4M10 8v4M14 8v4`,
  cron: `${RING}M10 6v4l3 2`,
  sync: `${circle(5, 4, 2)}${circle(5, 16, 2)}${circle(15, 6, 2)}M5 6v8M15 8c0 4-10 1-10 6`,
  build: 'M11 2l7 7-3 3-7-7zM11 9l-8 8',
  route: `${RING}M3 10h14M10 3c-4 3-4 11 0 14 4-3 4-11 0-14`,
  certificate: 'M10 2l7 3c0 7-2 10-7 13-5-3-7-6-7-13zM7 10l2 2 4-4',
  network: `${box(8, 2, 4, 4)}${box(2, 14, 4, 4)}${box(14, 14, 4, 4)}M10 6v4M4 14v-4h12v4`,
  volume: 'M3 5c0-3 14-3 14 0s-14 3-14 0v10c0 3 14 3 14 0V5M3 10c0 3 14 3 14 0',
  backup: `${box(2, 3, 16, 4)}M4 7v10h12V7M8 11h4`,
  secret: `${box(4, 9, 12, 8)}M7 9V6a3 3 0 0 1 6 0v3`,
  config: 'M4 2h8l4 4v12H4zM7 10h6M7 14h6',
  node: `${box(3, 3, 14, 6)}${box(3, 11, 14, 6)}M6 6h1M6 14h1`,
  namespace: 'M2 4h6l2 2h8v10H2z',
  user: `${circle(10, 6, 3)}M4 17c0-7 12-7 12 0`,
  alert: 'M3 14l2-3V8a5 5 0 0 1 10 0v3l2 3zM8 17h4',
  audit: `${box(4, 3, 12, 14)}M7 7h6M7 12l2 2 4-4`,
  search: `${circle(9, 9, 5.5)}M13 13l4 4`,
  theme: 'M17 12A7.4 7.4 0 1 1 8 3a7 7 0 0 0 9 9',
  menu: 'M3 5h14M3 10h14M3 15h14',
  close: 'M5 5l10 10M15 5L5 15',
  plus: 'M10 4v12M4 10h12',
  expand: 'M6 8l4 4 4-4',
  copy: `${box(7, 7, 10, 10)}M3 13V3h10`,
  shell: 'M3 5l5 5-5 5M10 15h7',
  good: `${RING}M7 10l2 2 4-4`,
  bad: 'M10 3l8 14H2zM10 8v4M10 14.4v.1',
  waiting: `${RING}M10 6v5M10 13.5v.1`,
  busy: 'M17 10a7 7 0 1 1-7-7',
  ended: `${RING}M7 10h6`,
  info: `${RING}M10 9v5M10 6.4v.1`,
};

const ICONS = new Map(Object.entries(PATHS).map(([name, d]) =>
  [name, h('svg', { class: 'icon', viewBox: '0 0 20 20', 'aria-hidden': 'true' }, h('path', { d }))]));

export const icon = (name) => ICONS.get(name);
