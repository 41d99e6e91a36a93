// A long list: searched, sorted and paged in the browser, so that only one page is drawn.
import { count, html, useEffect, useState } from "./kit.js";

const PAGE_ROWS = 50;
const byName = new Intl.Collator("en", { numeric: true }).compare;

/** Unknown sorts as the largest value, because it may be. */
function compare(a, b) {
  if (a == null || b == null) return (a == null) - (b == null);
  return typeof a === "string" ? byName(a, b) : a - b;
}

export const Search = ({ label, value, onChange }) => html`<input type="search" aria-label=${label}
  placeholder=${label} value=${value} onInput=${(event) => onChange(event.target.value)} />`;

export const contains = (search, ...texts) =>
  texts.some((text) => text.toLowerCase().includes(search.trim().toLowerCase()));

function Heading({ column, order, onSort }) {
  const isChosen = order?.title === column.title;
  const direction = isChosen ? (order.sign > 0 ? "ascending" : "descending") : undefined;
  const firstSign = column.kind?.includes("number") ? -1 : 1;
  const sort = () => onSort({ title: column.title, sign: isChosen ? -order.sign : firstSign });
  const arrow = isChosen && (order.sign > 0 ? " ↑" : " ↓");
  return html`<th class=${column.kind} aria-sort=${direction}>
    ${column.value ? html`<button class="sort" onClick=${sort}>${column.title}${arrow}</button>` : column.title}
  </th>`;
}

/** columns: {title, cell(row), value(row) to sort by, kind: classes}. A new `search` turns back. */
export function Table({ columns, rows, keyOf, search = "" }) {
  const [order, setOrder] = useState(null);
  const [wanted, setPage] = useState(0);
  useEffect(() => setPage(0), [order, search]);
  if (!rows.length) return html`<p class="note">Nothing matches “${search}”.</p>`;
  const value = columns.find((column) => column.title === order?.title)?.value;
  const sorted = value ? [...rows].sort((a, b) => order.sign * compare(value(a), value(b))) : rows;
  const page = Math.min(wanted, Math.ceil(rows.length / PAGE_ROWS) - 1);
  const [first, end] = [page * PAGE_ROWS, Math.min(rows.length, (page + 1) * PAGE_ROWS)];
  return html`
    <table class="list dense">
      <thead><tr>
        ${columns.map(
          (column) => html`<${Heading} key=${column.title} column=${column} order=${order} onSort=${setOrder} />`,
        )}
      </tr></thead>
      <tbody>
        ${sorted.slice(first, end).map(
          (row) => html`<tr key=${keyOf(row)}>
            ${columns.map((column) => html`<td class=${column.kind}>${column.cell(row)}</td>`)}
          </tr>`,
        )}
      </tbody>
    </table>
    ${
      rows.length > PAGE_ROWS &&
      html`<p class="buttons pages">
        <button disabled=${!page} onClick=${() => setPage(page - 1)}>Previous</button>
        <button disabled=${end === rows.length} onClick=${() => setPage(page + 1)}>Next</button>
        <span class="note">${count(first + 1)} to ${count(end)} of ${count(rows.length)}</span>
      </p>`
    }`;
}
