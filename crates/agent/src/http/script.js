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

// Updates that wait until the user has finished with their part, by the ID of that part.
const postponed = new Map();

function put(id, html) {
  const part = document.getElementById(id);
  if (!part) return;
  const held = part.contains(document.activeElement) ? document.activeElement : null;
  // The browser drops a click if its target is replaced, and cannot restore the cursor in a time field.
  if (part.matches(':active') || held?.matches('input, select')) return void postponed.set(id, html);
  postponed.delete(id);
  const open = [...part.querySelectorAll('details')].map((it) => it.open);
  const edited = part.querySelectorAll('[data-edited]');
  const controls = () => [...part.querySelectorAll(held?.tagName ?? 'a')];
  const place = controls().indexOf(held);
  part.innerHTML = html;
  part.querySelectorAll('details').forEach((it, number) => (it.open = open[number] ?? false));
  // Keep the field itself, because a time that is half typed has no value yet.
  for (const field of edited) document.getElementById(field.id)?.replaceWith(field);
  ready(part);
  if (!held) return;
  // Entries can be added above the focused one.
  const same = controls().filter((it) => it.textContent === held.textContent);
  (same.length === 1 ? same[0] : controls()[place])?.focus({ preventScroll: true });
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
    // A stream does not tell why it ended. If the session has ended, the page becomes the sign-in form.
    fetch('/api/v1/status', { method: 'HEAD' }).then((answer) => answer.status === 401 && location.reload(), () => {});
    // The browser reconnects automatically, unless the server refused the request.
    if (source.readyState === EventSource.CLOSED) setTimeout(listen, 5000);
  };
}

let loading;

// Loads another view of the same page, keeping the scroll position and focus.
async function visit(url, keep) {
  loading?.abort();
  const { signal } = (loading = new AbortController());
  const html = await fetch(url, { signal }).then((answer) => answer.ok && answer.text()).catch(() => null);
  // Answers can arrive in any order. Show only the view that the user selected last.
  if (signal.aborted) return;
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
  else event.target.dataset.edited = '';
});
document.addEventListener('keydown', (event) => {
  // A time field reports no input until all its parts are filled in.
  if (event.target.matches('input:not(#slider)') && event.key !== 'Tab') event.target.dataset.edited = '';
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
