"""The requests for choices and reservations, and the end of an instance, without a cluster."""
import signal
import unittest

from stoa_framework import ApiError, Object, Scheduler, TaskUnit
from stoa_framework._liveness import release_reason
from stoa_framework._session import Session
from stoa_framework.testing import RoundBuilder


class BestFit(Scheduler):
    def __init__(self):
        self.refusals = []
        self.seen = []

    def schedule(self, round):
        self.seen.append([unit.name for unit in round.pending])
        for unit in round.pending:
            unit.best_fit(round.offers)

    def on_refusal(self, name, refusal):
        self.refusals.append((name, refusal.cause))


def stored(name, spec, **status):
    metadata = {"name": name, "namespace": "ns", "uid": name}
    return {"kind": "Framework", "metadata": metadata, "spec": spec, "status": status}


def offer(agent, cpus, pool="p"):
    return {"agent": agent, "pool": pool, "resources": {"cpus": cpus}}


class Rig:
    """A session whose tasks need one CPU each. Earlier agents have lower costs."""

    def __init__(self, units, capacity, offers=()):
        self.now = 100.0
        self.scheduler = BestFit()
        self.session = Session(Object(stored("f", {"pool": "p"})), self.scheduler, clock=lambda: self.now)
        self.session.observe("Offer", "LIST", [stored(spec["agent"], spec) for spec in offers])
        self.session.observe("Task", "LIST", [stored(name, {"resources": {"cpus": 1}}) for unit in units for name in unit])
        self.session.observe("Volume", "LIST", [])
        self.session.observe("Reservation", "LIST", [])
        self.scores = {
            "units": [[{"name": name, "class": 0} for name in unit] for unit in units],
            "classes": [{spec["agent"]: {"cost": n} for n, spec in enumerate(capacity)}],
            "capacity": [{"offer": spec, "load": 0} for spec in capacity],
        }

    def step(self):
        """Returns the requests that accept or choose."""
        requests = self.session.step(self.scores)
        return [request for request in requests if request.operations[0]["subresource"] in ("accept", "choice")]

    def waits(self, name, agent):
        status = {"choice": {"agent": agent, "pool": "p"}, "waiting": {"summary": "full"}}
        self.session.observe("Task", "MODIFIED", stored(name, {"resources": {"cpus": 1}}, **status))


def writes(request):
    return [(it["subresource"], it["name"], it["body"].get("choice", {}).get("agent")) for it in request.operations]


class Choices(unittest.TestCase):
    def test_what_real_offers_cover_is_accepted_and_the_rest_is_chosen(self):
        accept, choice = Rig(["a", "b"], [offer("a1", 2)], [offer("a1", 1)]).step()
        self.assertEqual((writes(accept), writes(choice)), ([("accept", "a1", None)], [("choice", "b", "a1")]))

    def test_a_gang_that_real_offers_cover_in_part_is_chosen_as_a_whole(self):
        [request] = Rig(["ab"], [offer("a1", 1), offer("a2", 1)], [offer("a1", 1)]).step()
        self.assertEqual(writes(request), [("choice", "a", "a1"), ("choice", "b", "a2")])

    def test_an_offer_that_fills_a_limit_leaves_its_headroom_to_a_better_agent(self):
        rig = Rig(["a", "b"], [offer("a1", 2), offer("a2", 1)], [offer("a2", 1)])
        rig.scores["headroom"] = {"p": {"resources": {"cpus": "0"}}}
        [request] = rig.step()
        self.assertEqual(writes(request), [("choice", "a", "a1")])

    def test_two_pools_share_the_capacity_of_an_agent(self):
        [request] = Rig(["a", "b"], [offer("a1", 1), offer("a1", 1, pool="q")]).step()
        self.assertEqual(writes(request), [("choice", "a", "a1")])

    def test_a_waiting_choice_is_kept_and_then_reported_and_changed(self):
        rig = Rig(["a"], [offer("a1", 1), offer("a2", 1)])
        rig.session.on_applied(rig.step()[0], {})
        self.assertFalse(rig.session.is_current)
        rig.waits("a", "a1")
        self.assertTrue(rig.session.is_current)
        self.assertEqual(rig.step(), [])
        rig.now += 2
        self.assertEqual(writes(rig.step()[0]), [("choice", "a", "a2")])
        self.assertEqual(rig.scheduler.refusals, [("a", "CapacityHeld")])

    def test_a_choice_that_a_round_does_not_repeat_is_withdrawn(self):
        rig = Rig(["a"], [])
        rig.waits("a", "a1")
        self.assertEqual(writes(rig.step()[0]), [("choice", "a", None)])

    def test_the_other_units_of_a_rejected_transaction_are_sent_again(self):
        rig = Rig(["ab", "c"], [offer("a1", 3)])
        error = ApiError(409, {"details": {"causes": [{"reason": "TaskNotPending", "field": "operations[1]"}]}})
        [rest] = rig.session.on_rejected(rig.step()[0], error)
        self.assertEqual(writes(rest), [("choice", "c", "a1")])

    def test_a_large_cluster_shows_a_long_queue_in_parts(self):
        names = [f"t{n}" for n in range(120)]
        rig = Rig([[name] for name in names], [offer(f"a{n}", 0) for n in range(10_000)])
        rig.scheduler.schedule = lambda round: rig.scheduler.seen.append([unit.name for unit in round.pending])
        for _ in range(4):
            rig.step()
        self.assertEqual(rig.scheduler.seen, [names[:50], names[50:100], names[100:], names[:50]])


class Builder(unittest.TestCase):
    def test_a_task_takes_only_the_reservations_that_it_may_use(self):
        for name, affinity, agent in [
            ("db", {}, "owned"),
            ("other", {}, "shared"),
            ("db", {"only": "shared"}, "shared"),
            ("db", {"except": ["default/owned"]}, "shared"),
            ("db", {"except": ["*"]}, "free"),
            ("other", {"only": "owned"}, None),
        ]:
            builder = RoundBuilder().offer("free", {"resources": {"cpus": 9}})
            builder.offer("shared", {"resources": {"cpus": 2}, "reservation": "default/shared"})
            builder.offer("owned", {"resources": {"cpus": 1}, "reservation": "default/owned", "reservedFor": "db"})
            builder.task(name, {"spec": {"resources": {"cpus": 1}, "reservationAffinity": affinity}})
            self.assertEqual(builder.run(BestFit()).launched.get(name), agent, (name, affinity))

    def test_an_offer_tells_reserved_from_unreserved(self):
        builder = RoundBuilder().offer("a1", {"resources": {"cpus": 1}})
        [both] = builder.offer("a1", {"resources": {"cpus": 3}, "reservation": "default/r"}).build().offers
        self.assertTrue(both.accept(TaskUnit.new("t", {"resources": {"cpus": 1}})))
        self.assertEqual((both.free, both.reserved, both.unreserved), ({"cpus": 3}, {"default/r": {"cpus": 2}}, {"cpus": 1}))

    def test_the_reservation_of_a_launch_is_its_tasks_unless_a_gang_shares_it(self):
        for members, given, expected in [
            (1, {"resources": {"cpus": 2}}, ("t0", True)),
            (1, {"resources": {"cpus": 1}, "task": "db"}, ("db", None)),
            (2, {"resources": {"cpus": 1, "disk": "1Gi"}}, ("t0", True)),
            (2, {"resources": {"cpus": 2}}, (None, None)),
        ]:
            unit = TaskUnit([Object.new("Task", f"t{n}", {"resources": {"cpus": 1}}) for n in range(members)])
            unit.create(Object.new("Reservation", "r", given))
            scheduler = BestFit()
            scheduler.schedule = lambda round, unit=unit: unit.best_fit(round.offers)
            created = RoundBuilder().offer("a1", {"resources": {"cpus": 4, "disk": "1Gi"}}).run(scheduler).created[0]
            self.assertEqual((created.spec.get("task"), created.spec.get("lend")), expected)

    def test_an_invalid_name_is_rejected(self):
        scheduler = BestFit()
        scheduler.schedule = lambda round: round.create(Object.new("Task", "Bad_Name", {}))
        with self.assertRaisesRegex(ValueError, "Bad_Name"):
            RoundBuilder().run(scheduler)


class Release(unittest.TestCase):
    def test_only_a_failure_can_start_a_teardown(self):
        errors = [KeyError(), SystemExit(1), SystemExit(0), SystemExit(143), KeyboardInterrupt()]
        self.assertEqual(list(map(release_reason, errors)), ["Failed"] * 2 + ["Stopped"] * 3)

    def test_whatever_a_program_raises_on_sigterm_is_a_stop(self):
        def handler(number, frame):
            raise KeyError

        self.addCleanup(signal.signal, signal.SIGTERM, signal.signal(signal.SIGTERM, handler))
        try:
            signal.raise_signal(signal.SIGTERM)
        except KeyError as error:
            reason = release_reason(error)
        self.assertEqual(reason, "Stopped")
