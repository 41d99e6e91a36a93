"""The console: pages on the node's web port.

To add a page, add one file, `pages/<name>.js`; it is found when the node starts::

    import { html, useLive, Empty } from "../files/kit.js";

    export const title = "Forecasts"; // in the navigation; left out: only links lead here
    export const order = 60; // its place there
    export const module = "forecast"; // not in the navigation while that is off

    export default function Forecasts({ overview, args }) {
      const { data, status } = useLive("/forecasts"); // asked again every second
      if (status === 404) return html`<${Empty} title="No forecasts here">...<//>`;
      return html`<h1>Forecasts</h1>
        ${data?.forecasts.map((one) => html`<p key=${one.link}>${one.link}</p>`)}`;
    }

Its address is `#/<name>/<args...>`. It shows what an HTTP route of the node answers; see
`/openapi.json` for those, and `files/kit.js` for tables, charts, states, buttons and units.
"""

from streams.web.console.routes import Console, ConsoleSettings, Sources

__all__ = ["Console", "ConsoleSettings", "Sources"]
