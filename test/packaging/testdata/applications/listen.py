"""listen.py URL prints the notifications of the channel "events", and reconnects after an error.

It sends nothing while it waits.
"""
import sys
import time

import psycopg

while True:
    try:
        with psycopg.connect(sys.argv[1], autocommit=True) as conn:
            conn.execute("LISTEN events")
            for notification in conn.notifies():
                print(notification.payload, flush=True)
    except psycopg.OperationalError as e:
        print("error:", e, flush=True)
        time.sleep(0.2)
