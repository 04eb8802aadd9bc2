"""A progress bar for notebooks. Scripts show none, because their standard error may be a log file."""

import html
import sys
import threading
import time
from typing import Any

_INTERVAL_S = 0.25


class Progress:
    """One progress bar in the current notebook cell. Its methods are thread-safe, and do nothing outside a notebook.

    Attributes:
        is_shown: Whether this process is a notebook's kernel, and the bar has not been closed.
    """

    def __init__(self, label: str) -> None:
        ipython: Any = sys.modules.get("IPython")
        self.is_shown = hasattr(ipython and ipython.get_ipython(), "kernel")
        self._label = label
        self._lock = threading.Lock()
        self._counts = self._drawn = (0, 0)
        self._drawn_at = time.monotonic() - _INTERVAL_S
        self._timer: threading.Timer | None = None
        if self.is_shown:
            # The display is created now, because another thread's output may go to another cell.
            self._display = sys.modules["IPython.display"].display(self._content(), raw=True, display_id=True)

    def update(self, done: int, total: int) -> None:
        """Sets the counts. The bar is redrawn at most four times a second."""
        if not self.is_shown:
            return
        with self._lock:
            self._counts = (done, total)
            if self._timer is not None:
                return
            delay_s = self._drawn_at + _INTERVAL_S - time.monotonic()
            if delay_s <= 0:
                self._draw()
            else:
                self._timer = threading.Timer(delay_s, self._draw_delayed)
                self._timer.daemon = True
                self._timer.start()

    def close(self) -> None:
        """Draws the last counts, and ignores later updates."""
        with self._lock:
            if self._timer is not None:
                self._timer.cancel()
            self._draw()
            self.is_shown = False

    def _draw_delayed(self) -> None:
        with self._lock:
            self._timer = None
            self._draw()

    def _draw(self) -> None:
        if self.is_shown and self._counts != self._drawn:
            self._drawn, self._drawn_at = self._counts, time.monotonic()
            self._display.update(self._content(), raw=True)

    def _content(self) -> dict[str, str]:
        done, total = self._counts
        text = f"{self._label}: {done:,} of {total:,}" if total else self._label
        bar = f'<progress value="{done}" max="{max(total, 1)}"></progress>'
        return {"text/plain": text, "text/html": f"{bar} {html.escape(text)}"}
