// Periodically updates the elements marked data-live. Morphing keeps the nodes that have not changed, and with them the
// focus, the selection and the scroll positions.
const intervalMs = 5000;
const timeoutMs = 30000;

// A stopped node accepts the connection and then says nothing, so the warning cannot wait for the timeout.
const warnAfterMs = 4000;

let updated = Date.now();

function showOffline(offline) {
  document.getElementById("offline").hidden = !offline;
  document.body.classList.toggle("offline", offline);
  showAge();
}

function showAge() {
  document.getElementById("age").textContent = `${Math.round((Date.now() - updated) / 1000)} s old`;
}

async function refresh() {
  if (!document.hidden) {
    let ok = true;
    const warning = setTimeout(showOffline, warnAfterMs, true);
    try {
      const url = location.origin + location.pathname + location.search;
      const response = await fetch(url, { signal: AbortSignal.timeout(timeoutMs) });
      if (!response.ok) throw new Error(response.statusText);
      const page = new DOMParser().parseFromString(await response.text(), "text/html");
      const focused = document.activeElement;
      const selection = getSelection();
      const selected = [selection.anchorNode, selection.anchorOffset, selection.focusNode, selection.focusOffset];
      const hadSelection = !selection.isCollapsed;
      for (const element of document.querySelectorAll("[data-live]")) {
        Idiomorph.morph(element, [...page.getElementById(element.id).childNodes], { morphStyle: "innerHTML" });
      }
      // A row that moves keeps its elements, but loses the focus and the selection.
      if (focused.isConnected && focused !== document.activeElement) focused.focus({ preventScroll: true });
      if (hadSelection && selected[0].isConnected && selected[2].isConnected) restoreSelection(selected);
      updated = Date.now();
    } catch {
      ok = false;
    }
    clearTimeout(warning);
    showOffline(!ok);
  }
  setTimeout(refresh, intervalMs);
}

function restoreSelection(ends) {
  try {
    getSelection().setBaseAndExtent(...ends);
  } catch {
    // The selected text has become shorter.
  }
}

setInterval(showAge, 1000);
setTimeout(refresh, intervalMs);
