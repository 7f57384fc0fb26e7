// Periodically replaces the elements marked data-live, keeping the scroll position and form input.
const intervalMs = 5000;
const timeoutMs = 30000;

async function refresh() {
  if (!document.hidden) {
    let ok = true;
    try {
      const url = location.origin + location.pathname + location.search;
      const response = await fetch(url, { signal: AbortSignal.timeout(timeoutMs) });
      if (!response.ok) throw new Error(response.statusText);
      const page = new DOMParser().parseFromString(await response.text(), "text/html");
      for (const element of document.querySelectorAll("[data-live]")) {
        element.replaceChildren(...page.getElementById(element.id).childNodes);
      }
    } catch {
      ok = false;
    }
    document.getElementById("offline").hidden = ok;
  }
  setTimeout(refresh, intervalMs);
}

setTimeout(refresh, intervalMs);
