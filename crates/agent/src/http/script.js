// Live updates for the dashboard. Without this script, pages are complete but static.
'use strict';

// Must match format_duration() in text.rs.
const length = (s) =>
  s < 100 ? `${s} s` : s < 6000 ? `${Math.floor(s / 60)} min` : s < 172800 ? `${Math.floor(s / 3600)} h` : `${Math.floor(s / 86400)} days`;

// Milliseconds by which the browser's clock is ahead of the agent's. Ages use the agent's clock.
let ahead = 0;
let heard = Date.now();
let source;

// Must match format_age() in text.rs.
function ages(within = document) {
  for (const time of within.querySelectorAll('time.age')) {
    const seconds = Math.floor((Date.now() - ahead - Date.parse(time.dateTime)) / 1000);
    const text = seconds <= -100 ? `in ${length(-seconds)}` : seconds < 0 ? 'just now' : `${length(seconds)} ago`;
    if (time.textContent !== text) time.textContent = text;
  }
}

function ready(within) {
  for (const button of within.querySelectorAll('.copy')) button.hidden = !navigator.clipboard;
  const slider = within.querySelector('#slider');
  if (slider) {
    slider.hidden = false;
    told(slider);
  }
  ages(within);
}

// Updates the slider's accessible text, and returns its time in the format of the input field.
function told(slider) {
  const at = new Date(slider.value * 1000).toISOString().slice(0, 19);
  slider.setAttribute('aria-valuetext', `${at.replace('T', ' ')} UTC`);
  return at;
}

// Updates that wait for the release of the mouse button, by the ID of their part.
const postponed = new Map();

function put(id, html) {
  const part = document.getElementById(id);
  // The browser drops a click if its target is replaced while the button is down.
  if (part?.matches(':active')) return void postponed.set(id, html);
  postponed.delete(id);
  const held = document.activeElement;
  // Do not replace a part while the user is editing a field in it.
  if (!part || (part.contains(held) && held.matches('input, select'))) return;
  const open = [...part.querySelectorAll('details')].map((it) => it.open);
  const place = part.contains(held) ? [...part.querySelectorAll('a, button, summary, code')].indexOf(held) : -1;
  part.innerHTML = html;
  part.querySelectorAll('details').forEach((it, number) => (it.open = open[number] ?? false));
  ready(part);
  if (place >= 0) part.querySelectorAll('a, button, summary, code')[place]?.focus();
}

function connected(is) {
  const sign = document.getElementById('connection');
  if (!sign || document.body.classList.contains('lost') === !is) return;
  document.body.classList.toggle('lost', !is);
  sign.dataset.well ??= sign.textContent;
  sign.textContent = is ? sign.dataset.well : `No connection to the agent since ${new Date(heard).toLocaleTimeString()}`;
}

function listen() {
  source?.close();
  const path = document.body.dataset.live;
  if (!path) return;
  source = new EventSource(path);
  const hear = () => {
    heard = Date.now();
    connected(true);
  };
  source.onopen = hear;
  source.addEventListener('beat', hear);
  source.addEventListener('part', (event) => {
    hear();
    const { id, html } = JSON.parse(event.data);
    put(id, html);
  });
  source.onerror = () => {
    connected(false);
    // The browser reconnects automatically, unless the server refused the request.
    if (source.readyState === EventSource.CLOSED) setTimeout(listen, 5000);
  };
}

let visits = 0;

// Loads another view of the same page, keeping the scroll position and focus.
async function visit(url, keep) {
  const number = ++visits;
  const html = await fetch(url).then((answer) => answer.ok && answer.text()).catch(() => null);
  // Answers can arrive in any order. Show only the view that the user selected last.
  if (number !== visits) return;
  if (!html) return void (location.href = url);
  const page = new DOMParser().parseFromString(html, 'text/html');
  const focused = document.activeElement?.id;
  document.getElementById('main').replaceWith(page.getElementById('main'));
  postponed.clear();
  document.body.dataset.live = page.body.dataset.live;
  if (keep) history.pushState(null, '', url);
  ready(document);
  listen();
  if (focused) document.getElementById(focused)?.focus();
}

document.addEventListener('click', (event) => {
  const link = event.target.closest('a[data-soft]');
  if (link && !event.metaKey && !event.ctrlKey && !event.shiftKey) {
    event.preventDefault();
    visit(link.href, true);
  }
  // A spike selects the moment before its deletion. Any other place on the timeline selects its time.
  const chart = event.target.closest('.timeline svg');
  const spike = event.target.closest('.spike');
  if (spike) visit(spike.dataset.href, true);
  else if (chart) {
    const slider = document.getElementById('slider');
    const { left, width } = chart.getBoundingClientRect();
    slider.value = Number(slider.min) + ((event.clientX - left) / width) * (slider.max - slider.min);
    document.getElementById('at').value = told(slider);
    slider.form.requestSubmit();
  }
  const button = event.target.closest('.copy');
  if (button) {
    navigator.clipboard.writeText(button.previousElementSibling.textContent).then(() => {
      button.textContent = 'Copied';
      setTimeout(() => (button.textContent = 'Copy'), 2000);
    });
  }
});
document.addEventListener('input', (event) => {
  if (event.target.id === 'slider') document.getElementById('at').value = told(event.target);
});
document.addEventListener('change', (event) => {
  if (event.target.id === 'slider') event.target.form.requestSubmit();
});
document.addEventListener('submit', (event) => {
  if (!event.target.matches('[data-moment]')) return;
  event.preventDefault();
  visit(`?${new URLSearchParams(new FormData(event.target))}`, true);
});
addEventListener('popstate', () => visit(location.href, false));

const drawn = document.querySelector('footer time');
if (drawn) ahead = Math.round((Date.now() - Date.parse(drawn.dateTime)) / 1000) * 1000;
if (Math.abs(ahead) < 5000) ahead = 0;
ready(document);
listen();
setInterval(() => {
  for (const [id, html] of postponed) put(id, html);
  ages();
  if (source && Date.now() - heard > 15000) connected(false);
}, 1000);
