"""The LEASENODE_* variables mean what they mean to the CLI."""

import os
import subprocess
from unittest import mock

import leasenode
from support import URL, WAIT_TIMEOUT, Case

NAMES = "ENDPOINTS", "CLUSTER_ID", "TIMEOUT", "TLS_CA", "TLS_CERT", "TLS_KEY", "TOKEN_FILE"
DAMAGED = (
    *("", '"a"', "'a'", "“a”", 'a/"b"', "a # b", "# a", "\ufeffa", "a\r", "a\x85", " a", "a\xa0"),
    *("${A}/b", "$(A)", "~/a", "$A", "a/$A_1/b"),
)
INTACT = "a b", "a#b", "a$b", "a~", "it's", "$a", "a/${é}"


def environment(variables):
    return mock.patch.dict(os.environ, {"LEASENODE_ENDPOINTS": URL} | variables)


class SettingTest(Case):
    def assert_rejected(self, variables, field, *endpoints):
        with self.subTest(variables), environment(variables):
            with self.fails("INVALID") as caught:
                leasenode.Client(*endpoints)
            self.assertEqual(caught.exception.metadata["field"], field)

    def test_cluster_id_pins_a_client_without_its_own(self):
        self.direct.get(self.key)
        with environment({"LEASENODE_CLUSTER_ID": "another"}):
            for endpoints in None, [URL]:
                client = leasenode.Client(endpoints, timeout=WAIT_TIMEOUT, fixed_endpoints=True)
                with client, self.fails("WRONG_CLUSTER"):
                    client.get(self.key)
            self.connect(URL, cluster_id=self.direct.cluster_id).get(self.key)

    def test_damaged_value_is_an_error_that_names_the_variable(self):
        for value in *DAMAGED, "a/b":
            self.assert_rejected({"LEASENODE_CLUSTER_ID": value}, "LEASENODE_CLUSTER_ID", URL)
        for name in NAMES[1:]:
            for value in DAMAGED:
                self.assert_rejected({f"LEASENODE_{name}": value}, f"LEASENODE_{name}")
        for value in "", " ,\r", f'"{URL}"', f"{URL} # first", "${NODES}":
            self.assert_rejected({"LEASENODE_ENDPOINTS": value}, "LEASENODE_ENDPOINTS")

    def test_damaged_name_is_an_error_even_with_literal(self):
        for name in NAMES[1:]:
            for form in "\ufeff{}", "{} ", "\t{}", "export {}":
                variables = {form.format(f"LEASENODE_{name}"): "a", "LEASENODE_LITERAL": "true"}
                self.assert_rejected(variables, f"LEASENODE_{name}")

    def test_same_values_are_damaged_as_for_the_cli(self):
        for value in DAMAGED + INTACT:
            for literal in "false", "1":
                variables = {"LEASENODE_TOKEN_FILE": value, "LEASENODE_LITERAL": literal}
                with self.subTest(variables), environment(variables):
                    command = [os.environ["LEASENODE_PROGRAM"], "get", "key"]
                    cli = subprocess.run(command, capture_output=True, text=True, check=False)
                    with self.fails("INVALID") as caught:  # at best, the file is missing
                        leasenode.Client()
                    self.assertEqual(
                        caught.exception.metadata["field"] == "LEASENODE_TOKEN_FILE",
                        "environment variable LEASENODE_TOKEN_FILE" in cli.stderr,
                        cli.stderr,
                    )

    def test_variables_that_are_not_used_do_not_matter(self):
        with environment({f"LEASENODE_{name}": "" for name in NAMES if name != "CLUSTER_ID"}):
            self.connect(URL).get(self.key)
        overridden = {"LEASENODE_CLUSTER_ID": "", "LEASENODE_TIMEOUT": "'1s'"}
        with environment(overridden | {"LEASENODE_ENDPOINTS": f"\ufeff {URL},\r"}):
            self.assertEqual(leasenode.Client(cluster_id="own", timeout=1).cluster_id, "own")

    def test_timeout_is_a_duration_of_go(self):
        for text, seconds in ("010s", 10), (".5m", 30), ("+1h2.s", 3602), ("1500000us", 1.5):
            with self.subTest(text), environment({"LEASENODE_TIMEOUT": text}):
                self.assertAlmostEqual(leasenode.Client()._timeout, seconds)
        for text in "10", "0s", "-1s", "1d", "1s1", "٣s":
            self.assert_rejected({"LEASENODE_TIMEOUT": text}, "LEASENODE_TIMEOUT")
