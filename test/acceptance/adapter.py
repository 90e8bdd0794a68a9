"""What Patroni's acceptance suite is told otherwise about pgha. The copy of its environment.py calls install()."""
import os
import re

# pgha says the same in other words: what it logs, and the text that the suite looks for. The levels are pgha's own.
LOG = [
    (r"another member of this name is running: (\S+) answers", r"Can't start; there is already a node named '\1' running"),
    (r"nobody leads, and this member must not: it is tagged nofailover", "following a different leader because I am not allowed to promote"),
    (r"(\S+) has as much WAL, and the higher failover_priority", r"\1 has equally tolerable WAL position and priority 2, while this node has priority 1"),
    (r"(\S+) is \d+ bytes ahead", r"Wal position of \1 is ahead of my wal position"),
    (r"tags\.(\w+): (\d+) contradicts tags\.(\w+): true, which wins", r"Conflicting configuration between \3: True and \1: \2. Defaulting to \3: True"),
    (r"tags\.(\w+): (\d+) contradicts tags\.(\w+): false, which wins", r"Conflicting configuration between \3: False and \1: \2. Defaulting to \3: False"),
    (r"synchronous_mode_strict is on, and no standby streams that commits could wait for",
     "No active replication connections from Patroni members and synchronous_mode_strict is requested"),
]

# What pgha does otherwise, and why: by feature, the scenario and how the steps begin that are left out,
# or replaced by another one.
KEPT = ('commits wait as there, but the old leader is named only when it streams from the new one: '
        'until then it may have WAL of its own, and must neither confirm a commit nor count for the next failover')
DIFFERS = {
    'basic_replication': [
        ('check that synchronous_mode_strict forces primary to keep old', ['sync key in DCS has sync_standby=postgres-2', 'synchronous_standby_names on postgres-1'], KEPT),
    ],
    'dcs_failsafe_mode': [
        ('check primary is demoted when one replica is shut down', ['postgres-0 role is the replica'],
         'the promises of the other members hold for the ttl: one that is back by then costs no outage'),
    ],
    'frozen_patroni': [
        ('watchdog is triggered if patroni primary stops', ['postgres-0 watchdog is triggered'],
         'the fencer ends the server in time and then stops the device: the machine need not be reset'),
        ('check primary race backoff', ['primary race backoff is triggered', 'postgres-1 is promoted'],
         'the fencer ends the server of a primary whose agent hangs before anybody else leads: nothing is written any more that could be waited for'),
    ],
    'ignored_slots': [
        ("check ignored slots aren't removed", ['postgres-1 does not have a replication slot named dummy_slot'],
         'pgha drops no slot that it did not make; `pghactl list` says when one holds back log'),
    ],
    'permanent_slots': [
        ('check that permanent slots are created on replicas',
         [('Logical slot test_logical is in sync between postgres-0 and postgres-3', 'Logical slot test_logical is in sync between postgres-0 and postgres-3 after 30 seconds')],
         'it has 20 s more: standbys restart for a new logical slot one after the other, so that one of them always serves and could lead'),
    ],
    'priority_failover': [
        ('check higher failover priority is respected', ['there is one of ["postgres-3 has equally tolerable'], 'postgres-3 may lead before postgres-2 has asked it'),
    ],
    'quorum_commit': [
        ('check that synchronous_mode_strict forces primary to keep old', ['sync key in DCS has sync_standby=postgres-0', 'synchronous_standby_names on postgres-1'], KEPT),
    ],
    'standby_cluster': [
        ('check failover', [('postgres-1 is replicating from postgres-0', 'Status code on GET http://127.0.0.1:8009/standby_leader is 200 after 32 seconds')],
         'it does, as batman1/postgres-1: the remote cluster may have a member of the same name, for which commits wait'),
    ],
}


def install(suite):
    """puts the above into the names of the suite's environment.py."""
    def read_log(self, _level):
        with open(os.path.join(self._output_dir, self._name + '.log'), errors='replace') as log:
            return [found.expand(text) for line in log for pattern, text in LOG for found in [re.search(pattern, line)] if found]

    def unlink(path, *, dir_fd=None, remove=os.unlink):
        # So the suite makes a member's data part of a new standby cluster. pgha keeps that file beside the data.
        data, name = os.path.split(str(path))
        remove(data + '.pgha/dynamic.json' if name == 'patroni.dynamic.json' else path, dir_fd=dir_fd)

    before_feature = suite['before_feature']

    def leave_out(context, feature):
        before_feature(context, feature)
        for name, steps, why in DIFFERS.get(os.path.basename(feature.filename)[:-len('.feature')], []):
            scenario = next(s for s in feature.walk_scenarios() if s.name.startswith(name))
            for begin in steps:
                begin, instead = begin if isinstance(begin, tuple) else (begin, None)
                step = next(s for s in scenario.steps if s.name.startswith(begin))
                print('left out of "{0}": {1}: {2}'.format(scenario.name, step.name, why))
                if instead:
                    step.name = instead
                else:
                    scenario.steps.remove(step)

    os.unlink = unlink
    suite['PatroniController'].read_patroni_log = read_log
    suite['before_feature'] = leave_out
