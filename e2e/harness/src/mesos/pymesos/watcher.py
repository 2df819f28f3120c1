"""Uses the pymesos operator driver: requests the state, then receives an event for each added task.

    watcher.py MASTER COUNT
"""

import sys
import threading
import time

from pymesos import MesosOperatorMasterDriver, OperatorMaster


class Counter(OperatorMaster):
    def __init__(self, count):
        self.count = count
        self.names = set()
        self.all = threading.Event()

    def taskAdded(self, task):
        self.names.add(task['task_id']['value'])
        if len(self.names) >= self.count:
            self.all.set()


def main():
    master, count = sys.argv[1], int(sys.argv[2])
    counter = Counter(count)
    driver = MesosOperatorMasterDriver(master, counter)
    healthy = driver.getHealth()['get_health']['healthy']
    version = driver.getVersion()['get_version']['version_info']['version']
    agents = driver.getState()['get_state']['get_agents']['agents']
    print('fact: operator: healthy %s, version %s, %d agents' % (healthy, version, len(agents)))
    driver.start()
    start = time.time()
    while not counter.all.wait(1):
        if time.time() - start > 600:
            sys.exit('received events for only %d of %d tasks' % (len(counter.names), count))
    driver.stop()
    print('fact: operator: received events for %d tasks' % len(counter.names))


if __name__ == '__main__':
    main()
