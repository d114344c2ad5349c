import json
import pathlib
import unittest

import leasenode

TABLE = pathlib.Path(__file__).parents[2] / "testdata" / "endpoints.json"


class EndpointListTest(unittest.TestCase):
    def test_lists_mean_the_same_as_in_the_other_clients(self):
        for case in json.loads(TABLE.read_bytes())["cases"]:
            for endpoints in (case["list"], case["list"].split(",")):
                with self.subTest(case["name"], endpoints=endpoints):
                    if case["urls"]:
                        self.assertEqual(leasenode.Client(endpoints)._urls, case["urls"])
                    else:
                        with self.assertRaisesRegex(leasenode.LeaseError, "endpoints must be"):
                            leasenode.Client(endpoints)

    def test_errors_omit_passwords(self) -> None:
        for endpoint in "http://u:secret@a:1", "u:secret@a:1", "http://u:secret,x@a:1":
            with self.assertRaisesRegex(leasenode.LeaseError, "endpoints must be") as caught:
                leasenode.Client(endpoint)
            self.assertNotIn("secret", str(caught.exception))
