"""Replaces the coverage module, through which Patroni's suite starts its programs, and starts pgha's instead."""
import os
import sys

PROGRAMS = {'patroni.py': 'pgha-agent', 'patronictl.py': 'patronictl'}

for i, arg in enumerate(sys.argv):
    if arg in PROGRAMS:
        os.execv('bin/' + PROGRAMS[arg], [PROGRAMS[arg]] + sys.argv[i + 1:])
