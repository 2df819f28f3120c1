"""An executor on pymesos, for Python 2.7 and 3.

Each launched task appends a line to the file RAN. A task with the data `end` runs until the scheduler has
replied to its message, and one with `stay` until it is killed.
"""

import os
import threading

from pymesos import Executor, MesosExecutorDriver, decode_data, encode_data


class Tasks(Executor):
    def __init__(self):
        self.lock = threading.Lock()
        self.replies = {}

    def reply(self, name):
        with self.lock:
            return self.replies.setdefault(name, threading.Event())

    def launchTask(self, driver, task):
        name = task['task_id']['value']
        # A single write, so that a duplicate launch would leave two intact lines.
        with open(os.environ['RAN'], 'a') as ran:
            ran.write(name + '\n')
        thread = threading.Thread(target=self.work, args=(driver, task))
        thread.daemon = True
        thread.start()

    def work(self, driver, task):
        name = task['task_id']['value']
        driver.sendStatusUpdate({'task_id': task['task_id'], 'state': 'TASK_RUNNING'})
        driver.sendFrameworkMessage(encode_data(name.encode('utf-8')))
        if decode_data(task['data']) == b'end':
            self.reply(name).wait()
            driver.sendStatusUpdate({'task_id': task['task_id'], 'state': 'TASK_FINISHED'})

    def frameworkMessage(self, driver, message):
        self.reply(decode_data(message).decode('utf-8')).set()

    def killTask(self, driver, task_id):
        driver.sendStatusUpdate({'task_id': task_id, 'state': 'TASK_KILLED'})


if __name__ == '__main__':
    MesosExecutorDriver(Tasks()).run()
