"""listen.py URL [SECONDS] prints the notifications of the channel "events", and reconnects after an error.

It sends nothing while it waits. SECONDS sets keepalives_idle, which connect.md requires with a virtual IP address.
"""
import sys
import time

import psycopg

options = {"keepalives_idle": sys.argv[2]} if len(sys.argv) > 2 else {}
while True:
    try:
        with psycopg.connect(sys.argv[1], autocommit=True, **options) as conn:
            conn.execute("LISTEN events")
            for notification in conn.notifies():
                print(notification.payload, flush=True)
    except psycopg.OperationalError as e:
        print("error:", e, flush=True)
        time.sleep(0.2)
