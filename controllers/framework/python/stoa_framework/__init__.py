"""Run functions on Stoa with `Executor`. Or write a scheduler: subclass `Scheduler`, and pass it to `Driver.run`.

The package has no placement rules. The allocator says which tasks and gangs can start, where, and at what cost.
A round only subtracts what it launches from what is free, and the server checks every accept and every choice.

Start reading at `Round` and `TaskUnit`. `stoa_framework.testing` tests a scheduler without a cluster.
"""
from ._api import ApiError
from ._driver import Driver, DriverError
from ._executor.executor import Executor
from ._executor.future import CallFuture
from ._executor.results import CallError
from ._objects import Object
from ._offer import AgentOffer, Maintenance
from ._placement import TaskUnit
from ._round import Refusal, Round, Scheduler

__all__ = [
    "AgentOffer",
    "ApiError",
    "CallError",
    "CallFuture",
    "Driver",
    "DriverError",
    "Executor",
    "Maintenance",
    "Object",
    "Refusal",
    "Round",
    "Scheduler",
    "TaskUnit",
]
