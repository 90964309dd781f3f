'use strict';
// Elements, formats and requests. Text enters the page only as text nodes and attribute values.

const $ = id => document.getElementById(id);
const present = children => children.flat(Infinity).filter(child => child || child === 0);

function h(selector, attributes, ...children) {
  const [tag, ...classes] = selector.split('.');
  const isSvg = ['svg', 'path', 'title'].includes(tag);
  const node = isSvg ? document.createElementNS('http://www.w3.org/2000/svg', tag) : document.createElement(tag);
  node.classList.add(...classes.filter(Boolean));
  for (const [name, value] of Object.entries(attributes)) if (value != null) node.setAttribute(name, value);
  node.append(...present(children));
  return node;
}

// Changes only what differs, so that focus, selection and a screen reader's position survive an update.
function patch(parent, ...children) {
  const wanted = present(children).map(child => (child instanceof Node ? child : new Text(child)));
  const identity = node => `${node.nodeName} ${node.dataset?.key} ${node.dataset?.do}`;
  const unused = [...parent.childNodes];
  const matches = wanted.map(node => {
    const id = identity(node), index = unused.findIndex(old => identity(old) === id);
    return index < 0 ? node : unused.splice(index, 1)[0];
  });
  unused.forEach(old => old.remove());
  matches.forEach((old, index) => {
    if (parent.childNodes[index] !== old) parent.insertBefore(old, parent.childNodes[index] ?? null);
    if (!old.isEqualNode(wanted[index])) update(old, wanted[index]);
  });
}

function update(old, node) {
  if (old instanceof Text) {
    old.data = node.data;
    return;
  }
  for (const name of old.getAttributeNames()) if (name !== 'open' && !node.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of node.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  patch(old, [...node.childNodes]);
}

const CIRCLE = 'M8 1.5a6.5 6.5 0 1 0 0 13a6.5 6.5 0 1 0 0-13';
const TRIANGLE = 'M8 1.8 15 14H1zM8 6.5v3M8 11.8v.1';
const OCTAGON = 'M5.3 1.5h5.4l3.8 3.8v5.4l-3.8 3.8H5.3l-3.8-3.8V5.3zM6 6l4 4M10 6l-4 4';
const ICONS = {
  ok: ['OK', `${CIRCLE}M5.3 8.2l2 2 3.5-4`],
  warning: ['Warning', TRIANGLE],
  critical: ['Critical', OCTAGON],
  unknown: ['Note', `${CIRCLE}M8 7.5v3.5M8 5v.1`],
  role: ['Role change', 'M8 1.5 14.5 8 8 14.5 1.5 8z'],
  restart: ['Start or stop', 'M4 2.5 13 8l-9 5.5z'],
  lease: ['Lost key or DCS', OCTAGON],
  refusal: ['Refusal or failure', TRIANGLE],
  other: ['Change', 'M8 6a2 2 0 1 0 0 4a2 2 0 1 0 0-4'],
};

const icon = tone =>
  h(`svg.icon.${tone}`, { viewBox: '0 0 16 16', role: 'img', 'aria-label': ICONS[tone][0] }, h('path', { d: ICONS[tone][1] }));
const iconed = (tone, ...children) => h('div.iconed', {}, icon(tone), h('div', {}, children));
const banner = (tone, ...children) => h(`div.banner.${tone}`, {}, iconed(tone, children));
const strong = text => h('strong', {}, text);
const button = (action, label, attributes) => h('button', { 'data-do': action, ...attributes }, label);
const withCode = text => text.split('`').map((part, index) => (index % 2 ? h('code', {}, part) : part));
const capital = text => text.charAt(0).toUpperCase() + text.slice(1);
const count = (number, noun) => `${number} ${noun}${number === 1 ? '' : 's'}`;
const keyOf = (group, name) => `${group ?? ''}/${name}`;

function bytes(number) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(number, 1)) / 10)), value = number / 1024 ** power;
  return `${value.toFixed(power && value < 10 ? 1 : 0)} ${['B', 'kB', 'MB', 'GB', 'TB'][power]}`;
}

function duration(seconds) {
  const [size, unit] = [[86400, 'd'], [3600, 'h'], [60, 'min']].find(([size]) => seconds === size || seconds >= 2 * size) ?? [1, 's'];
  return `${Math.round(seconds / size)} ${unit}`;
}

const TIME = new Intl.DateTimeFormat('en-GB', { timeStyle: 'medium' });
const DAY = new Intl.DateTimeFormat('en-GB', { day: 'numeric', month: 'short' });
const clock = at => (DAY.format(at) === DAY.format(Date.now()) ? '' : `${DAY.format(at)} `) + TIME.format(at);

// Paths are relative to the page, so that a proxy may serve it below a prefix.
function request(path, parameters, timeout, options) {
  const query = new URLSearchParams(Object.entries(parameters).filter(([, value]) => value != null));
  const url = `${location.origin}${location.pathname.replace(/\/+$/, '')}/${path}?${query}`;
  return fetch(url, { signal: AbortSignal.timeout(timeout), ...options });
}

