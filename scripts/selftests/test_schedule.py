"""Plays the schedule on random stages and machines, and checks each moment of each run."""

import random
import unittest

from runner.schedule import next_stages
from stages import SPARE, WHOLE_MACHINE, Stage

CASES = 2000


def stage(name, cores=1, **more):
    return Stage(name, [], 1, cores=cores, **more)


def draw(chance):
    """Returns stages that need only earlier ones, or one that is no part of the run."""
    drawn = []
    for number in range(chance.randint(1, 12)):
        known = [other.name for other in drawn] + ["absent"]
        drawn.append(
            stage(
                str(number),
                chance.choice([SPARE, 0.1, 0.3, 0.5, 1, 1.2, 3, WHOLE_MACHINE]),
                alone=chance.random() < 0.1,
                needs=tuple(name for name in known if chance.random() < 0.15),
                locks=tuple(lock for lock in "ab" if chance.random() < 0.2),
            )
        )
    return drawn


def names(chosen):
    return [one.name for one in chosen]


class Schedule(unittest.TestCase):
    def assert_safe(self, waiting, running, cores):
        self.assertLessEqual(sum(min(one.cores, cores) for one in running), cores + 1e-3)
        if len(running) > 1:
            self.assertFalse(any(one.alone for one in running))
        locks = [lock for one in running for lock in one.locks]
        self.assertEqual(len(locks), len(set(locks)))
        for one in running:
            self.assertFalse(set(one.needs) & set(names(waiting + running)))
            earlier = [other for other in waiting if int(other.name) < int(one.name)]
            self.assertFalse(any(set(other.locks) & set(one.locks) for other in earlier))

    def assert_full(self, waiting, running, cores):
        """A stage that would fit waits only if an earlier one waits for the whole machine."""
        if any(one.alone for one in running):
            return
        free = cores - sum(min(one.cores, cores) for one in running)
        for at, one in enumerate(waiting):
            rivals = running + waiting[:at]
            if set(one.needs) & set(names(waiting + running)):
                continue
            if any(set(one.locks) & set(other.locks) for other in rivals):
                continue
            if one.alone:
                return
            self.assertGreater(min(one.cores, cores), max(free, 0))
            if one.cores >= cores:
                free = 0

    def test_every_stage_runs_once_on_a_machine_that_is_full_and_not_overfull(self):
        for seed in range(CASES):
            chance = random.Random(seed)
            waiting = draw(chance)
            cores = chance.choice([1, 2, 2, 8])
            running = []
            with self.subTest(seed=seed):
                while waiting or running:
                    for started in next_stages(tuple(waiting), tuple(running), cores):
                        self.assertTrue(started is waiting[0] or not started.alone)
                        waiting.remove(started)
                        running.append(started)
                    self.assertTrue(running, "the run is stuck")
                    self.assert_safe(waiting, running, cores)
                    self.assert_full(waiting, running, cores)
                    running.remove(chance.choice(running))

    def test_a_small_stage_fills_a_gap(self):
        waiting = [stage("large", 1.5), stage("small", 0.5)]
        self.assertEqual(names(next_stages(waiting, [stage("first")], 2)), ["small"])

    def test_only_spare_time_overtakes_a_stage_that_waits_for_the_whole_machine(self):
        later = [stage("small", 0.5), stage("spare", SPARE)]
        running = [stage("first")]
        whole = stage("whole", WHOLE_MACHINE)
        self.assertEqual(names(next_stages([whole, *later], running, 2)), ["spare"])
        self.assertEqual(next_stages([stage("alone", alone=True), *later], running, 2), [])
