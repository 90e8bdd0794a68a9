// Keeps the element with the ID "live" up to date through server-sent events. Everything else works without scripts.
"use strict";
(() => {
  const live = document.getElementById("live");
  const offline = document.getElementById("offline");
  // The agent sends an event at least every two seconds. A longer pause means that it or the network has failed.
  const timeout = 6000;
  let source, watchdog;

  function setOffline(lost) {
    offline.hidden = !lost;
    document.body.classList.toggle("offline", lost);
  }

  function expectEvent() {
    clearTimeout(watchdog);
    watchdog = setTimeout(() => {
      setOffline(true);
      connect();
    }, timeout);
  }

  function received(event) {
    expectEvent();
    setOffline(false);
    if (event.type === "update") {
      // Morphing keeps the focus and the selected text.
      Idiomorph.morph(live, event.data, { morphStyle: "innerHTML" });
    }
  }

  function connect() {
    source?.close();
    clearTimeout(watchdog);
    if (document.hidden) {
      return; // a hidden tab costs the agent nothing, and frees one of the browser's six connections
    }
    source = new EventSource(live.dataset.events);
    source.addEventListener("update", received);
    source.addEventListener("alive", received);
    source.addEventListener("signed-out", () => location.reload());
    source.addEventListener("error", () => setOffline(true));
    expectEvent();
  }

  if (live) {
    document.addEventListener("visibilitychange", connect);
    connect();
  }
  document.addEventListener("htmx:sendError", () => setOffline(true));
  document.addEventListener("htmx:afterSwap", () => setOffline(false));
  document.addEventListener("htmx:beforeRequest", (event) => document.hidden && event.preventDefault());
})();
