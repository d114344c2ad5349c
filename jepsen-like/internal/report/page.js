'use strict';
// This script draws the timeline of a chaos report, and lets the reader pan and zoom it. From top
// to bottom, the timeline shows the faults, the owners of each key, and the events of each process,
// with the terms in which it led. A violation is drawn over them as a mark: a red frame with a
// numbered flag.
//
// The page defines `data`, which is the type timeline in timeline.go. Times are in milliseconds,
// and sizes in CSS pixels. The timeline is one canvas. Only the visible time window is drawn, so
// the cost does not depend on the length of the run.
(() => {
  const canvas = document.getElementById('canvas');
  const axis = document.getElementById('axis');
  const tooltip = document.getElementById('tip');
  const windowText = document.getElementById('window');
  const filter = document.getElementById('filter');
  const moreButton = document.getElementById('more');
  const countText = document.getElementById('count');

  const labelWidth = innerWidth < 700 ? 110 : 200;
  const labelTextWidth = labelWidth - 16;
  const rightMargin = 6;
  const axisHeight = 26;
  const faultRowHeight = 16;
  const nodeRowHeight = 20;
  const keyRowHeight = 36;
  const flagHeight = 12;
  const sectionGap = 8;
  const tickSpacing = 110;
  const keysPerPage = 20;

  const second = 1000;
  const minute = 60 * second;
  const hour = 60 * minute;
  const tickSteps = [
    ...[1, 2, 5, 10, 20, 50, 100, 200, 500],
    ...[1, 2, 5, 10, 15, 30].map((n) => n * second),
    ...[1, 2, 5, 10, 30, 60].map((n) => n * minute),
  ];

  const eventSigns = {
    started: ['▲', '--pass'],
    continued: ['▲', '--pass'],
    stopped: ['■', '--ink'],
    killed: ['✕', '--ink'],
    exited: ['✕', '--ink'],
    'snapshot taken': ['◆', '--quiet'],
    'snapshot installed': ['◇', '--quiet'],
  };

  // The data has one-letter field names, to keep the report small.
  const readBar = ({ f, u, o, e }) => ({ from: f, until: u, owner: o, epoch: e });
  const readPeriod = ({ f, u, text }) => ({ from: f, until: u, text });
  const readMark = ({ f, u, n, key, text }) => ({ from: f, until: u, number: n, key, text });

  const byStart = (a, b) => a.from - b.from;
  const faults = data.faults.map(readPeriod);
  const faultRows = assignFaultRows();
  // The key of a mark is an index into data.keys, or -1 if the violation is not about one key.
  const marks = data.marks.map(readMark).sort(byStart);

  // The visible time window.
  const view = { from: 0, until: data.length };
  // The number of the highlighted mark.
  let chosenMark = 0;
  // The keys on the current page, as indexes into data.keys.
  let visibleKeys = [];
  // How many keys that match the filter are on previous pages.
  let pageStart = 0;
  // The rectangles that react to the pointer. Each has a function that returns its tooltip.
  let hotspots = [];

  // Layout

  const width = () => canvas.clientWidth || canvas.parentElement.clientWidth;
  const plotWidth = () => width() - labelWidth - rightMargin;
  const viewSpan = () => view.until - view.from;
  const xAt = (time) => labelWidth + ((time - view.from) / viewSpan()) * plotWidth();
  const timeAt = (x) => view.from + ((x - labelWidth) / plotWidth()) * viewSpan();
  const isInView = (period) => period.until >= view.from && period.from <= view.until;

  const keysTop = faultRows > 0 ? faultRows * faultRowHeight + sectionGap : 0;
  const keyTop = (row) => keysTop + row * keyRowHeight;
  const nodeTop = (row) => keyTop(visibleKeys.length) + sectionGap + row * nodeRowHeight;
  const canvasHeight = () => nodeTop(data.nodes.length);

  // assignFaultRows gives each fault the first row that is free for its time, and returns the
  // number of rows.
  function assignFaultRows() {
    const rowEnds = [];
    for (const fault of [...faults].sort(byStart)) {
      let row = rowEnds.findIndex((end) => end <= fault.from);
      if (row < 0) row = rowEnds.length;
      rowEnds[row] = fault.until;
      fault.row = row;
    }
    return rowEnds.length;
  }

  // ticks returns the round times to show on the axis, and the decimals that their labels need.
  function ticks() {
    const maxTicks = Math.max(2, (width() - labelWidth) / tickSpacing);
    const minStep = viewSpan() / maxTicks;
    const step = tickSteps.find((s) => s >= minStep) || hour * Math.ceil(minStep / hour);

    const times = [];
    for (let time = Math.ceil(view.from / step) * step; time <= view.until; time += step) {
      times.push(time);
    }
    return { times, decimals: decimalsFor(step) };
  }

  function decimalsFor(step) {
    if (step >= 1000) return 0;
    if (step >= 100) return 1;
    if (step >= 10) return 2;
    return 3;
  }

  // Text and colors

  // formatTime returns a text such as "5.25 s", or "1:05.25" from one minute on.
  function formatTime(time, decimals = 3) {
    const seconds = time / second;
    const minutes = Math.floor(seconds / 60);
    if (minutes <= 0) return `${seconds.toFixed(decimals)} s`;

    const rest = (seconds - 60 * minutes).toFixed(decimals);
    const length = decimals > 0 ? '00.'.length + decimals : '00'.length;
    return `${minutes}:${rest.padStart(length, '0')}`;
  }

  function formatPeriod(period, decimals = 3) {
    return `${formatTime(period.from, decimals)} to ${formatTime(period.until, decimals)}`;
  }

  // shorten cuts the end off text, an eighth at a time, until it fits in maxWidth.
  function shorten(ctx, text, maxWidth) {
    if (ctx.measureText(text).width <= maxWidth) return text;

    let chars = [...text];
    while (chars.length > 0 && ctx.measureText(chars.join('') + '…').width > maxWidth) {
      const cut = Math.max(1, Math.floor(chars.length / 8));
      chars = chars.slice(0, -cut);
    }
    return chars.join('') + '…';
  }

  // keyLabel omits the run's prefix. It shortens a key from the start, because keys differ at the
  // end.
  function keyLabel(ctx, name) {
    const reverse = (text) => [...text].reverse().join('');
    const withoutPrefix = name.replace(/^chaos\/\d+-\w+\//, '');
    return reverse(shorten(ctx, reverse(withoutPrefix), labelTextWidth));
  }

  // theme returns a variable of page.css, which depends on the light or dark color scheme.
  function theme(name) {
    return getComputedStyle(document.documentElement).getPropertyValue(name).trim();
  }

  // ownerColor returns a color from green to violet, because red is reserved for violations.
  // Consecutive owners get hues that are far apart.
  function ownerColor(owner, { saturation, lightness, alpha }) {
    const hue = 70 + ((142 + owner * 133) % 215);
    // Green to cyan looks brighter than the rest at the same lightness.
    const darken = hue < 195 ? 15 : 0;
    return `hsl(${hue} ${saturation} calc(${lightness} - ${darken}%) / ${alpha})`;
  }

  // Drawing

  function draw() {
    drawAxis();
    const ctx = resetCanvas(canvas, canvasHeight());
    hotspots = [];
    drawGrid(ctx);

    // Keep the plot out of the column of labels.
    ctx.save();
    ctx.beginPath();
    ctx.rect(labelWidth, 0, width() - labelWidth, canvasHeight());
    ctx.clip();
    drawFaults(ctx);
    drawNodes(ctx);
    visibleKeys.forEach((key, row) => drawKey(ctx, data.keys[key], keyTop(row)));
    drawMarks(ctx);
    ctx.restore();

    drawLabels(ctx);
    windowText.textContent = formatPeriod(view, 2);
  }

  function scheduleDraw() {
    requestAnimationFrame(draw);
  }

  // resetCanvas sizes and clears a canvas, and returns a context that draws in CSS pixels.
  function resetCanvas(element, height) {
    const ratio = window.devicePixelRatio || 1;
    const cssWidth = width();
    element.width = Math.round(cssWidth * ratio);
    element.height = Math.round(height * ratio);
    element.style.height = height + 'px';

    const ctx = element.getContext('2d');
    ctx.scale(ratio, ratio);
    ctx.clearRect(0, 0, cssWidth, height);
    ctx.textBaseline = 'middle';
    return ctx;
  }

  function drawLine(ctx, x1, y1, x2, y2) {
    ctx.beginPath();
    ctx.moveTo(x1, y1);
    ctx.lineTo(x2, y2);
    ctx.stroke();
  }

  function drawAxis() {
    const ctx = resetCanvas(axis, axisHeight);
    ctx.font = '12px system-ui, sans-serif';
    ctx.fillStyle = theme('--quiet');
    ctx.textAlign = 'center';

    // The texts are centered, so keep them away from both edges.
    const minX = labelWidth + 12;
    const maxX = width() - 22;
    const { times, decimals } = ticks();
    for (const time of times) {
      const x = xAt(time);
      if (x >= minX) ctx.fillText(formatTime(time, decimals), Math.min(x, maxX), axisHeight / 2);
    }

    ctx.fillStyle = theme('--line');
    ctx.fillRect(0, axisHeight - 1, width(), 1);
  }

  function drawGrid(ctx) {
    ctx.strokeStyle = theme('--line');
    ctx.lineWidth = 1;
    for (const time of ticks().times) {
      const x = Math.round(xAt(time)) + 0.5; // the middle of a pixel, for a sharp line
      drawLine(ctx, x, 0, x, canvasHeight());
    }
  }

  // drawFaults draws each fault as a faint band over all rows, and a darker one in its own row.
  function drawFaults(ctx) {
    const minWidthForText = 34;
    ctx.font = '11px system-ui, sans-serif';
    ctx.textAlign = 'left';
    for (const fault of faults.filter(isInView)) {
      const left = xAt(fault.from);
      const bandWidth = Math.max(1.5, xAt(fault.until) - left);
      const top = fault.row * faultRowHeight + 2;
      const height = faultRowHeight - 4;

      ctx.fillStyle = theme('--quiet');
      ctx.globalAlpha = 0.05;
      ctx.fillRect(left, 0, bandWidth, canvasHeight());
      ctx.globalAlpha = 0.3;
      ctx.fillRect(left, top, bandWidth, height);
      ctx.globalAlpha = 1;

      if (bandWidth > minWidthForText) {
        const visibleLeft = Math.max(left, labelWidth);
        const space = Math.min(bandWidth, width() - visibleLeft);
        ctx.fillStyle = theme('--ink');
        drawCaption(ctx, fault.text, { left: visibleLeft, top, width: space, height });
      }

      const text = () => `${fault.text}\n${formatPeriod(fault)}`;
      hotspots.push({ left, right: left + bandWidth, top, bottom: top + height, text });
    }
  }

  // drawCaption draws as much of text as fits in a box.
  function drawCaption(ctx, text, box) {
    const padding = 4;
    const caption = shorten(ctx, text, box.width - 2 * padding);
    ctx.fillText(caption, box.left + padding, box.top + box.height / 2 + 0.5);
  }

  // drawNodes draws a line for each process, with a bar for each of its terms as the leader, and
  // a sign for each of its events.
  function drawNodes(ctx) {
    ctx.textAlign = 'center';
    ctx.font = '12px system-ui, sans-serif';
    data.nodes.forEach((node, row) => {
      const y = nodeTop(row) + nodeRowHeight / 2;
      ctx.strokeStyle = theme('--line');
      drawLine(ctx, labelWidth, y, width(), y);
      drawTerms(ctx, node, y);

      for (const event of node.events) {
        if (event.at < view.from || event.at > view.until) continue;
        const x = xAt(event.at);
        const [sign, color] = eventSigns[event.what] || ['•', '--quiet'];
        ctx.fillStyle = theme(color);
        ctx.fillText(sign, x, y + 1);

        const text = () => describeEvent(node, event);
        hotspots.push({ left: x - 7, right: x + 7, top: y - 8, bottom: y + 8, text });
      }
    });
  }

  function drawTerms(ctx, node, y) {
    const height = nodeRowHeight - 4;
    const top = y - height / 2;
    ctx.fillStyle = theme('--leader');
    for (const term of node.terms.map(readPeriod).filter(isInView)) {
      const left = xAt(term.from);
      const right = Math.max(xAt(term.until), left + 1.5);
      ctx.fillRect(left, top, right - left, height);

      const text = () => `${node.name} is the leader, ${term.text}\n${formatPeriod(term)}`;
      hotspots.push({ left, right, top, bottom: top + height, text });
    }
  }

  function describeEvent(node, event) {
    const summary = `${node.name} ${event.what} at ${formatTime(event.at)}`;
    return event.detail ? `${summary}\n${event.detail}` : summary;
  }

  // drawKey draws who owned a key: thick bars for what the holders believed, above thin ones for
  // what the cluster granted. The key of a service has only the grants.
  function drawKey(ctx, key, top) {
    const thick = { height: 15, alpha: 1, hasCaptions: true };
    const thin = { height: 7, alpha: 0.45, hasCaptions: false };
    if (key.service) {
      drawBars(ctx, key.store, { ...thick, top: top + 12, source: 'granted by the cluster' });
    } else {
      drawBars(ctx, key.store, { ...thin, top: top + 22, source: 'granted by the cluster' });
      drawBars(ctx, key.views, { ...thick, top: top + 6, source: 'local view' });
    }
  }

  // barsInView yields the bars in the time window, and the one before them. The bars are sorted by
  // time, so a binary search finds the first.
  function* barsInView(bars) {
    let low = 0;
    let high = bars.length;
    while (low < high) {
      const middle = Math.floor((low + high) / 2);
      if (readBar(bars[middle]).until < view.from) {
        low = middle + 1;
      } else {
        high = middle;
      }
    }

    for (let i = Math.max(0, low - 1); i < bars.length; i++) {
      const bar = readBar(bars[i]);
      if (bar.from > view.until) return;
      yield bar;
    }
  }

  // drawBars draws a bar for each time that an owner held an epoch. A bar is at least a pixel wide,
  // and never covers the previous one.
  function drawBars(ctx, bars, { top, height, alpha, hasCaptions, source }) {
    const minWidthForText = 30;
    const minWidthForTooltip = 2;
    const shade = { saturation: theme('--sat'), lightness: theme('--light'), alpha };
    const captionColor = theme('--barink');
    ctx.font = '11px system-ui, sans-serif';
    ctx.textAlign = 'left';

    let drawnUpTo = -1;
    for (const bar of barsInView(bars)) {
      const left = xAt(bar.from);
      const right = Math.max(xAt(bar.until), left + 1);
      if (right <= drawnUpTo) continue;

      const start = Math.max(left, drawnUpTo);
      const gap = right - start > 4 ? 0.75 : 0; // separates a wide bar from the next
      ctx.fillStyle = ownerColor(bar.owner, shade);
      ctx.fillRect(start, top, right - start - gap, height);
      drawnUpTo = right;

      const visibleLeft = Math.max(start, labelWidth);
      const visibleWidth = Math.min(right, width()) - visibleLeft;
      if (hasCaptions && visibleWidth > minWidthForText) {
        const caption = `${data.owners[bar.owner]} · ${bar.epoch}`;
        ctx.fillStyle = captionColor;
        drawCaption(ctx, caption, { left: visibleLeft, top, width: visibleWidth, height });
      }

      if (right - left > minWidthForTooltip) {
        const text = () => describeBar(bar, source);
        hotspots.push({ left, right, top: top - 1, bottom: top + height + 1, text });
      }
    }
  }

  function describeBar(bar, source) {
    const owner = data.owners[bar.owner];
    const duration = formatTime(bar.until - bar.from);
    return `${owner}, epoch ${bar.epoch}, ${source}\n${formatPeriod(bar)} (${duration})`;
  }

  // drawMarks draws all frames first, so that none covers a flag.
  function drawMarks(ctx) {
    const isOnPage = (mark) => mark.key < 0 || visibleKeys.includes(mark.key);
    const visible = marks.filter(isInView).filter(isOnPage);
    const color = theme('--fail');
    ctx.font = 'bold 10.5px system-ui, sans-serif';
    ctx.textAlign = 'center';

    for (const mark of visible) drawFrame(ctx, mark, color);
    drawFlags(ctx, visible, color);
    ctx.lineWidth = 1;
  }

  // frameOf returns the rectangle of a mark, which covers the row of its key, or else all rows.
  function frameOf(mark) {
    const left = xAt(mark.from);
    const frameWidth = Math.max(3, xAt(mark.until) - left);
    if (mark.key < 0) return { left, top: 0, width: frameWidth, height: canvasHeight() };

    const top = keyTop(visibleKeys.indexOf(mark.key)) + 1;
    return { left, top, width: frameWidth, height: keyRowHeight - 3 };
  }

  function drawFrame(ctx, mark, color) {
    const frame = frameOf(mark);
    const isChosen = mark.number === chosenMark;
    ctx.globalAlpha = isChosen ? 0.42 : 0.16;
    ctx.fillStyle = color;
    ctx.fillRect(frame.left, frame.top, frame.width, frame.height);
    ctx.globalAlpha = 1;
    ctx.strokeStyle = color;
    ctx.lineWidth = isChosen ? 2.5 : 1.25;
    ctx.strokeRect(frame.left, frame.top, frame.width, frame.height);

    if (mark.key < 0) return;
    hotspots.push({
      left: frame.left,
      right: frame.left + frame.width,
      top: frame.top + flagHeight,
      bottom: frame.top + frame.height,
      inBackground: true, // the bars inside the frame keep their tooltips
      mark: mark.number,
      text: () => describeMark(mark),
    });
  }

  // drawFlags draws the numbered flags of each row side by side. It omits a flag that does not fit
  // near its frame.
  function drawFlags(ctx, visibleMarks, color) {
    const maxDistance = 60;
    const nextFreeX = new Map(); // by key
    for (const mark of visibleMarks) {
      const frame = frameOf(mark);
      const number = String(mark.number);
      const flagWidth = 8 + 6 * number.length;
      const preferredLeft = clamp(frame.left, labelWidth, width() - flagWidth);
      const left = Math.max(preferredLeft, nextFreeX.get(mark.key) || 0);
      const startsInView = frame.left >= labelWidth;
      if (startsInView && left - frame.left > maxDistance) continue;
      nextFreeX.set(mark.key, left + flagWidth + 1);

      ctx.fillStyle = color;
      ctx.fillRect(left, frame.top, flagWidth, flagHeight);
      ctx.fillStyle = '#fff';
      ctx.fillText(number, left + flagWidth / 2, frame.top + flagHeight / 2 + 0.5);
      hotspots.push({
        left,
        right: left + flagWidth,
        top: frame.top,
        bottom: frame.top + flagHeight,
        mark: mark.number,
        text: () => describeMark(mark),
      });
    }
  }

  function describeMark(mark) {
    const maxLength = 600;
    return `#${mark.number} ${mark.text.slice(0, maxLength)}`;
  }

  // drawLabels names the rows, in the column on the left.
  function drawLabels(ctx) {
    ctx.font = '12.5px system-ui, sans-serif';
    ctx.textAlign = 'left';
    ctx.fillStyle = theme('--quiet');
    if (faultRows > 0) ctx.fillText('faults', 0, faultRowHeight / 2 + 1);

    data.nodes.forEach((node, row) => {
      const label = shorten(ctx, `process ${node.name}`, labelTextWidth);
      ctx.fillText(label, 0, nodeTop(row) + nodeRowHeight / 2);
    });

    visibleKeys.forEach((key, row) => {
      const { name, workload } = data.keys[key];
      const top = keyTop(row);
      ctx.fillStyle = theme('--line');
      ctx.fillRect(0, top, width(), 1);
      ctx.fillStyle = theme(workload ? '--ink' : '--quiet');
      ctx.fillText(keyLabel(ctx, name), 0, top + keyRowHeight / 2);

      const text = () => (workload ? name : `${name}\nused by the harness’s clients`);
      hotspots.push({ left: 0, right: labelWidth - 8, top, bottom: top + keyRowHeight, text });
    });
  }

  // Navigation

  function clamp(value, min, max) {
    return Math.min(Math.max(value, min), max);
  }

  // setView moves the time window, and keeps it within the run.
  function setView(from, until) {
    const minSpan = 5;
    const span = clamp(until - from, minSpan, data.length);
    view.from = clamp(from, 0, data.length - span);
    view.until = view.from + span;
    scheduleDraw();
  }

  // zoom multiplies the length of the time window by factor. The time at center stays in place.
  function zoom(factor, center = (view.from + view.until) / 2) {
    setView(center - (center - view.from) * factor, center + (view.until - center) * factor);
  }

  // showKeys shows the page of matching keys that starts at the given index. A canvas cannot be
  // tall enough for thousands of rows.
  function showKeys(start) {
    const indexes = data.keys.map((_, i) => i);
    const matching = indexes.filter((i) => data.keys[i].name.includes(filter.value));
    pageStart = start < matching.length ? start : 0;
    visibleKeys = matching.slice(pageStart, pageStart + keysPerPage);

    const fitsOnePage = matching.length <= keysPerPage;
    const hasNextPage = pageStart + keysPerPage < matching.length;
    const range = `${pageStart + 1}–${pageStart + visibleKeys.length}`;
    const total = matching.length.toLocaleString('en');
    moreButton.hidden = fitsOnePage;
    moreButton.textContent = hasNextPage ? 'next keys' : 'first keys';
    countText.textContent = fitsOnePage ? '' : `${range} of ${total} keys,`;
    draw();
  }

  // showMark zooms and scrolls to a violation, and highlights its row in the table of violations.
  function showMark(number) {
    const mark = marks.find((m) => m.number === number);
    if (!mark) return;

    chosenMark = number;
    filter.value = '';
    showKeys(mark.key - (mark.key % keysPerPage));
    const margin = Math.max(second / 2, (mark.until - mark.from) * 2);
    setView(mark.from - margin, mark.until + margin);

    document.querySelectorAll('tr.chosen').forEach((row) => row.classList.remove('chosen'));
    document.getElementById('v' + number)?.classList.add('chosen');

    const canvasTop = canvas.getBoundingClientRect().top + window.scrollY;
    const markTop = mark.key < 0 ? 0 : keyTop(visibleKeys.indexOf(mark.key));
    window.scrollTo({ top: canvasTop + markTop - window.innerHeight / 2, behavior: 'smooth' });
  }

  // Input on the timeline: drag to pan, hover for a tooltip, and click a mark for its table row.

  // While the pointer is down, drag has its position and the time window at the start.
  let drag = null;

  // hotspotAt returns the topmost hotspot at a point, if there is one.
  function hotspotAt(x, y) {
    const inColumn = hotspots.filter((spot) => x >= spot.left && x <= spot.right);
    const here = inColumn.filter((spot) => y >= spot.top && y <= spot.bottom);
    return here.findLast((spot) => !spot.inBackground) || here.at(-1);
  }

  function updateTooltip(event) {
    const spot = hotspotAt(event.offsetX, event.offsetY);
    tooltip.hidden = !spot;
    if (!spot) return;

    tooltip.textContent = spot.text();
    const left = Math.min(event.offsetX + 14, width() - tooltip.offsetWidth - 4);
    tooltip.style.left = Math.max(0, left) + 'px';
    tooltip.style.top = event.offsetY + axisHeight + 16 + 'px';
  }

  function continueDrag(event) {
    const maxClickDistance = 3;
    const distance = event.clientX - drag.x;
    if (Math.abs(distance) > maxClickDistance) drag.moved = true;
    if (!drag.moved) return;

    const shift = (distance / plotWidth()) * (drag.until - drag.from);
    tooltip.hidden = true;
    setView(drag.from - shift, drag.until - shift);
  }

  function onWheel(event) {
    if (event.ctrlKey || event.metaKey) {
      event.preventDefault();
      zoom(Math.exp(event.deltaY / 300), timeAt(event.offsetX));
    } else if (event.deltaX || event.shiftKey) {
      event.preventDefault();
      const distance = event.deltaX || event.deltaY;
      const shift = (distance / width()) * viewSpan();
      setView(view.from + shift, view.until + shift);
    }
  }

  canvas.addEventListener('pointerdown', (event) => {
    drag = { x: event.clientX, from: view.from, until: view.until, moved: false };
    canvas.setPointerCapture(event.pointerId);
    canvas.classList.add('moving');
  });
  canvas.addEventListener('pointermove', (event) => {
    if (drag) {
      continueDrag(event);
    } else {
      updateTooltip(event);
    }
  });
  canvas.addEventListener('pointerup', (event) => {
    const clicked = drag && !drag.moved;
    drag = null;
    canvas.classList.remove('moving');
    if (!clicked) return;

    const spot = hotspotAt(event.offsetX, event.offsetY);
    if (spot?.mark) location.hash = 'v' + spot.mark;
  });
  canvas.addEventListener('pointerleave', () => {
    tooltip.hidden = true;
  });
  canvas.addEventListener('wheel', onWheel, { passive: false });

  // Input on the axis: drag to select the time window.

  const minSelectionWidth = 4;
  // While the pointer is down, selectionStart is its position at the start.
  let selectionStart = null;

  function selectionTo(x) {
    return { left: Math.min(selectionStart, x), right: Math.max(selectionStart, x) };
  }

  axis.addEventListener('pointerdown', (event) => {
    selectionStart = event.offsetX;
    axis.setPointerCapture(event.pointerId);
  });
  axis.addEventListener('pointermove', (event) => {
    if (selectionStart === null) return;
    const { left, right } = selectionTo(event.offsetX);
    drawAxis();
    const ctx = axis.getContext('2d');
    ctx.fillStyle = theme('--ink');
    ctx.globalAlpha = 0.18;
    ctx.fillRect(left, 0, right - left, axisHeight);
    ctx.globalAlpha = 1;
  });
  axis.addEventListener('pointerup', (event) => {
    if (selectionStart === null) return;
    const { left, right } = selectionTo(event.offsetX);
    if (right - left > minSelectionWidth) setView(timeAt(left), timeAt(right));
    selectionStart = null;
  });

  // Buttons, the keyboard and the window

  document.getElementById('zoom-in').onclick = () => zoom(0.5);
  document.getElementById('zoom-out').onclick = () => zoom(2);
  document.getElementById('zoom-all').onclick = () => setView(0, data.length);
  filter.oninput = () => showKeys(0);
  moreButton.onclick = () => showKeys(pageStart + keysPerPage);
  document.querySelectorAll('[data-show]').forEach((button) => {
    button.onclick = () => showMark(Number(button.dataset.show));
  });
  addEventListener('keydown', (event) => {
    if (event.target === filter) return;
    if (event.key === '+' || event.key === '=') zoom(0.5);
    if (event.key === '-') zoom(2);
    if (event.key === '0') setView(0, data.length);
  });
  addEventListener('resize', scheduleDraw);
  matchMedia('(prefers-color-scheme: dark)').addEventListener('change', scheduleDraw);

  // Draw the first page. A link that ends in #show-3 opens at the third violation.
  showKeys(0);
  const linked = /^#show-(\d+)$/.exec(location.hash);
  if (linked) showMark(Number(linked[1]));
})();
