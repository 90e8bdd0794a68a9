// Keeps the element with the ID "live" up to date through server-sent events, and hides it when they stop. Everything
// else works without scripts.
"use strict";
(() => {
  const main = document.getElementById("main");
  const live = document.getElementById("live");
  if (!live) {
    return;
  }
  // The agent sends an event at least every three seconds. A longer pause means that it or the network has failed.
  const timeout = 6000;
  // A closed stream gets one attempt to reconnect. Some browsers also close it when the user leaves the page.
  const reconnectTimeout = 1500;
  const events = new URL(live.dataset.events, location.href);
  let source, watchdog, closed;

  function setOffline(lost) {
    main.classList.remove("waiting");
    main.classList.toggle("offline", lost);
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
    closed = clearTimeout(closed);
    if (event.type === "update") {
      // Morphing keeps the focus and the selected text.
      Idiomorph.morph(live, event.data, { morphStyle: "innerHTML" });
    }
    setOffline(false);
  }

  function connect() {
    source?.close();
    clearTimeout(watchdog);
    if (document.hidden) {
      // A hidden tab costs the agent nothing, and frees one of the browser's six connections.
      main.classList.add("waiting");
      return;
    }
    source = new EventSource(events);
    source.addEventListener("update", received);
    source.addEventListener("alive", received);
    // Unlike a reload, this does not submit a form again.
    source.addEventListener("signed-out", () => {
      source.close();
      location.replace(location.pathname + location.search);
    });
    source.addEventListener("error", () => {
      closed ??= setTimeout(() => setOffline(true), reconnectTimeout);
    });
    expectEvent();
  }

  let typing;
  document.querySelector("input[type=search]")?.addEventListener("input", ({ target }) => {
    clearTimeout(typing);
    typing = setTimeout(() => {
      events.searchParams.set("q", target.value);
      history.replaceState(null, "", "?" + new URLSearchParams({ q: target.value }));
      connect();
    }, 150);
  });
  document.addEventListener("visibilitychange", connect);
  connect();
})();
