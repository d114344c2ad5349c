"""TestPythonPostgresWorker in clients/ runs this with a database and a cluster."""

import os
import pathlib
import subprocess
import sys
import unittest
from unittest import mock

import psycopg
import worker

DSN = os.environ["DATABASE_URL"]


class WorkerTest(unittest.TestCase):
    def start(self, owner):
        command = [sys.executable, worker.__file__, owner, DSN, os.environ["LEASENODE_ENDPOINTS"]]
        process = self.enterContext(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
        self.addCleanup(process.kill)
        return process

    def test_former_owner_cannot_write(self):
        db = self.enterContext(psycopg.connect(DSN, autocommit=True))
        db.execute(pathlib.Path(__file__).with_name("schema.sql").read_text())
        first = self.start("w1")
        for _ in range(2):
            self.assertEqual(first.stdout.readline(), "wrote at epoch 1\n")
        second = self.start("w2")
        first.terminate()
        self.assertEqual(second.stdout.readline(), "wrote at epoch 2\n")

        # An owner that was paused right after it checked its lease.
        paused = mock.Mock(key="results/writer", epoch=1, wait=mock.Mock(side_effect=[False, True]))
        with self.assertRaises(worker.StaleEpochError):
            worker.work(DSN, paused)
        epochs = db.execute("SELECT epoch FROM results ORDER BY id").fetchall()
        self.assertEqual(set(epochs), {(1,), (2,)})
        self.assertEqual(epochs, sorted(epochs))


if __name__ == "__main__":
    unittest.main()
