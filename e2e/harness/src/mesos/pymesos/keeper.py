"""A scheduler on pymesos that keeps one task running, and exits when it loses its connection.

    keeper.py MASTER UPDATES

It appends each launch and status update to the file UPDATES, and continues from there when restarted. It does not
reconcile a task that has started, so a lost update leaves it without a task.
"""

import os
import sys
from pathlib import Path

from pymesos import MesosSchedulerDriver, Scheduler

ENDS = ('TASK_FINISHED', 'TASK_FAILED', 'TASK_KILLED', 'TASK_LOST', 'TASK_ERROR')
# The exit code 0 must not turn an interrupted task into a finished one.
COMMAND = "trap 'exit 0' TERM; sleep 7654321 & wait"
RESOURCES = [{'name': name, 'type': 'SCALAR', 'scalar': {'value': value}} for name, value in [('cpus', 0.1), ('mem', 32)]]


class Keeper(Scheduler):
    def __init__(self, path):
        self.path = path
        self.log = path.open('a', buffering=1)
        self.states = dict(line.split()[:2] for line in path.read_text().splitlines())

    def record(self, task, state, *details):
        self.states[task] = state
        self.log.write(' '.join([task, state, *details]) + '\n')

    def needs_task(self):
        return all(state in ENDS for state in self.states.values())

    def registered(self, driver, framework_id, master):
        self.path.with_suffix('.id').write_text(framework_id['value'])
        self.reregistered(driver, master)

    def reregistered(self, driver, master):
        unconfirmed = [{'task_id': {'value': task}} for task, state in self.states.items() if state == 'LAUNCHED']
        if unconfirmed:
            driver.reconcileTasks(unconfirmed)
        driver.reviveOffers()
        self.path.with_suffix('.subscribed').write_text('yes')

    def resourceOffers(self, driver, offers):
        for offer in offers:
            tasks = []
            if self.needs_task():
                name = f'keeper-{len(self.states) + 1}'
                self.record(name, 'LAUNCHED')
                tasks.append({'name': name, 'task_id': {'value': name}, 'agent_id': offer['agent_id'],
                              'resources': RESOURCES, 'command': {'value': COMMAND}})
            driver.suppressOffers()
            driver.launchTasks(offer['id'], tasks)

    def statusUpdate(self, driver, update):
        self.record(update['task_id']['value'], update['state'], update.get('reason', '-'), repr(update.get('message')))
        if self.needs_task():
            driver.reviveOffers()

    def disconnected(self, driver):
        os._exit(0)


def main():
    master, path = sys.argv[1], Path(sys.argv[2])
    framework = {'user': '', 'name': 'keeper', 'hostname': 'neighbour', 'principal': 'keeper', 'checkpoint': True,
                 'failover_timeout': 7 * 24 * 3600}
    if path.with_suffix('.id').exists():
        framework['id'] = {'value': path.with_suffix('.id').read_text()}
    MesosSchedulerDriver(Keeper(path), framework, master, principal='keeper', secret='keeper', failover=True).run()


if __name__ == '__main__':
    main()
