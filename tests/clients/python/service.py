"""Shared code of the Python services. tests/peers/clients.rs describes what the services of all
languages do and print."""

import queue
import sys
import threading
import time

# Time limit in seconds; a healthy cluster needs less for every call.
PATIENCE = 30


def main(run):
    """Runs a service with its endpoints and the time to live of its leases, in seconds."""
    try:
        print(run(sys.argv[1].split(","), int(sys.argv[2])))
    except Exception as error:
        print(f"failed: {type(error).__name__}: {error}")
        sys.exit(1)


def repeat(action, pause):
    """Repeats the action in the background, even if it fails."""

    def run():
        while True:
            try:
                action()
                time.sleep(pause)
            except Exception:
                time.sleep(0.1)

    threading.Thread(target=run, daemon=True).start()


def put_numbers(put, ttl, events):
    """Writes 1, 2, 3, … until standard input is closed. Then checks the events, and waits for one
    `ttl`: a lease that outlives this was renewed after all that happened. `put` returns whether
    the number was written."""
    input_end = threading.Thread(target=sys.stdin.read, daemon=True)
    input_end.start()
    last = repeated = 0
    while input_end.is_alive():
        last += 1
        while not put(last):
            repeated += 1
        if last == 1:
            print("ready", flush=True)
        if last % 100 == 0:
            print(last, "puts", flush=True)
    count = check_events(events, last)
    time.sleep(ttl)
    return f"{last} puts, {repeated} repeated, {count} events"


def check_events(events, last):
    """Takes events, as pairs of number and revision, up to the number `last`. A repeated put may
    have two events."""
    count = seen = seen_revision = 0
    while seen < last:
        try:
            number, revision = events.get(timeout=PATIENCE)
        except queue.Empty:
            raise Exception(f"no event came after {seen} of {last}") from None
        if number > seen + 1 or revision <= seen_revision:
            raise Exception(
                f"after {seen} at revision {seen_revision} came {number} at {revision}"
            )
        seen = max(seen, number)
        seen_revision = revision
        count += 1
    return count
