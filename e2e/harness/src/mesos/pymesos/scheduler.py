"""A scheduler on pymesos, for Python 2.7 and 3. It launches a batch of tasks through one executor for each agent.

    scheduler.py MASTER DIR COUNT DIE_AFTER EXECUTOR

DIR holds the framework's persistent state: its id, and the tasks that it has launched. With DIE_AFTER above 0, it
kills itself once that many tasks are running. When restarted, it resubscribes with its id, launches the remaining
tasks, and exercises the other scheduler calls. Lines that start with `fact:` are results for the test report.
"""

import json
import os
import signal
import sys
import threading
import time

from pymesos import MesosSchedulerDriver, Scheduler, decode_data, encode_data

ENDS = ('TASK_FINISHED', 'TASK_FAILED', 'TASK_KILLED', 'TASK_LOST', 'TASK_ERROR')
CPUS, MEM = 0.01, 8
STAYING = ['stay-%d' % n for n in range(5)]


def fact(text, *values):
    print('fact: ' + text % values)
    sys.stdout.flush()


def wait(what, holds, limit=120):
    """Waits until a condition holds, and returns the time that it took."""
    start = time.time()
    while not holds():
        if time.time() - start > limit:
            sys.exit('waited %d s for %s' % (limit, what))
        time.sleep(0.01)
    return time.time() - start


def scalar(name, value):
    return {'name': name, 'type': 'SCALAR', 'scalar': {'value': value}}


class Memory(object):
    """State that is kept as lines of a file, so that it survives a restart."""

    def __init__(self, directory):
        self.path = os.path.join(directory, 'memory')
        self.lines = []
        if os.path.exists(self.path):
            with open(self.path) as lines:
                self.lines = [json.loads(line) for line in lines]

    def add(self, kind, value):
        with open(self.path, 'a') as lines:
            lines.write(json.dumps([kind, value]) + '\n')

    def all(self, kind):
        return [value for word, value in self.lines if word == kind]


class Batch(Scheduler):
    def __init__(self, memory, names, die_after, executor):
        self.memory = memory
        launched = set(memory.all('launched'))
        self.waiting = [name for name in names if name not in launched]
        self.die_after = die_after
        self.executor = executor
        self.offers = 0
        self.running = set()
        self.ended = dict(memory.all('ended'))
        self.heard = set()
        self.reconciled = {}
        self.errors = []

    def registered(self, driver, framework_id, master):
        self.memory.add('framework', framework_id['value'])

    def resourceOffers(self, driver, offers):
        self.offers += len(offers)
        for offer in offers:
            free = {r['name']: r['scalar']['value'] for r in offer['resources'] if 'scalar' in r}
            capacity = min((free.get('cpus', 0) - 0.1) / CPUS, (free.get('mem', 0) - 64) / MEM, 50)
            names, self.waiting = self.waiting[:max(int(capacity), 0)], self.waiting[max(int(capacity), 0):]
            if not names:
                driver.declineOffer(offer['id'], {'refuse_seconds': 1})
                continue
            driver.launchTasks(offer['id'], [self.task(offer, name) for name in names], {'refuse_seconds': 0})
            for name in names:
                self.memory.add('launched', name)

    def task(self, offer, name):
        data = b'stay' if name in STAYING else b'end'
        return {
            'name': name,
            'task_id': {'value': name},
            'agent_id': offer['agent_id'],
            'data': encode_data(data),
            'resources': [scalar('cpus', CPUS), scalar('mem', MEM)],
            'executor': {
                'executor_id': {'value': 'batch'},
                'name': 'batch',
                'command': {'value': self.executor},
                'resources': [scalar('cpus', 0.1), scalar('mem', 64)],
            },
        }

    def statusUpdate(self, driver, update):
        name, state = update['task_id']['value'], update['state']
        if update.get('reason') == 'REASON_RECONCILIATION':
            self.reconciled[name] = state
        if state == 'TASK_RUNNING':
            self.running.add(name)
            driver.sendFrameworkMessage({'value': 'batch'}, update['agent_id'], encode_data(name.encode('utf-8')))
        if state in ENDS and name not in self.ended:
            self.memory.add('ended', [name, state])
            self.ended[name] = state
        if 0 < self.die_after <= len(self.running):
            os.kill(os.getpid(), signal.SIGKILL)

    def frameworkMessage(self, driver, executor_id, agent_id, message):
        self.heard.add(decode_data(message).decode('utf-8'))

    def error(self, driver, message):
        self.errors.append(message)


def exercise_other_calls(driver, batch):
    """MESSAGE, RECONCILE, KILL, SUPPRESS and REVIVE."""
    batch.waiting.extend(STAYING)
    driver.reviveOffers()
    wait('the long-running tasks', lambda: batch.running.issuperset(STAYING))
    # Covers executor-to-scheduler messages. The batch tasks cover the other direction: they end only on a message.
    took = wait('a message from each task', lambda: batch.heard.issuperset(STAYING))
    fact('MESSAGE: received an executor message for each of %d tasks, after %.2f s', len(STAYING), took)

    batch.reconciled.clear()
    driver.reconcileTasks([])
    took = wait('a status update for each task', lambda: set(batch.reconciled) == set(STAYING))
    states = set(batch.reconciled.values())
    driver.reconcileTasks([{'task_id': {'value': 'nobody'}}])
    wait('a status update for the unknown task', lambda: 'nobody' in batch.reconciled)
    fact('RECONCILE: %d tasks are %s, one unknown is %s, after %.2f s', len(STAYING), '/'.join(states),
         batch.reconciled['nobody'], took)

    for name in STAYING:
        driver.killTask({'value': name})
    took = wait('their end', lambda: all(batch.ended.get(name) == 'TASK_KILLED' for name in STAYING))
    fact('KILL: %d tasks were killed after %.2f s', len(STAYING), took)

    driver.suppressOffers()
    # An offer may already have been in flight.
    time.sleep(1)
    before = batch.offers
    time.sleep(4)
    if batch.offers != before:
        sys.exit('%d offers came while suppressed' % (batch.offers - before))
    driver.reviveOffers()
    took = wait('offers', lambda: batch.offers > before)
    fact('SUPPRESS: no offer in 4 s; REVIVE: an offer after %.2f s', took)


def main():
    master, directory, count, die_after, executor = sys.argv[1:]
    names = ['task-%04d' % n for n in range(int(count))]
    memory = Memory(directory)
    framework = {'user': 'root', 'name': 'pymesos', 'failover_timeout': 600}
    known = memory.all('framework')
    if known:
        framework['id'] = {'value': known[-1]}
    batch = Batch(memory, names, int(die_after), executor)
    driver = MesosSchedulerDriver(batch, framework, master)
    start = time.time()
    driver.start()
    took = wait('offers', lambda: batch.offers > 0)
    fact('%s: offers after %.2f s', 'subscribed again' if known else 'subscribed', took)
    if known and took > 2:
        sys.exit('offers came later than after two seconds')

    wait('the end of all tasks', lambda: all(name in batch.ended for name in names), 600)
    bad = {name: state for name, state in batch.ended.items() if state != 'TASK_FINISHED'}
    if bad:
        sys.exit('these did not finish: %s' % bad)
    fact('%d tasks finished, after %.1f s', len(names), time.time() - start)
    exercise_other_calls(driver, batch)
    if batch.errors:
        sys.exit('errors: %s' % batch.errors)
    driver.stop()
    driver.join()
    fact('TEARDOWN was accepted')


if __name__ == '__main__':
    main()
