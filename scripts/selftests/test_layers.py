"""The rule for layers finds each kind of violation, and passes what is allowed."""

import unittest

from rules import layers
from rules.rust_paths import Crate

BROKER = {
    "lib.rs": "pub use broker::Broker;",
    "broker.rs": "pub struct Broker;",
    "core/mod.rs": "pub use receive::pop::Pop;\npub use manage::*;\npub struct Core;\nimpl Core {}",
    "core/open.rs": "use super::Core;\nimpl Core {}",
    "core/manage/mod.rs": "pub struct Reset;",
    "core/receive/mod.rs": "",
    "core/settle/mod.rs": "",
    "core/receive/pop.rs": "use crate::core::state::State;\npub struct Pop;",
    "core/state/mod.rs": "use notes::Notes;\npub use b::B;\npub struct State(Notes);",
    "core/state/notes.rs": "use super::State;\npub struct Notes;\nimpl State {}",
    "core/state/b.rs": "use super::a::A;\npub struct B;",
    "core/state/a.rs": "pub struct A;",
}
STORE = {
    "lib.rs": "pub use api::Store;",
    "api/mod.rs": "use crate::engine::Shared;\npub struct Store(Shared);\nimpl Store {}",
    "engine/mod.rs": "pub struct Shared;",
    "log/scan.rs": "use super::segment::Segment;\npub struct Scanner;",
    "log/segment.rs": "pub struct Segment;",
}


def broker(file: str, text: str) -> str:
    return "\n".join(layers.broker_problems(Crate({**BROKER, file: text})))


def sidecar(file: str, text: str) -> str:
    return "\n".join(layers.sidecar_problems(Crate({"lib.rs": "pub use tonic::Code;", file: text})))


def store(file: str, text: str) -> str:
    return "\n".join(layers.store_problems(Crate({**STORE, file: text})))


class Broker(unittest.TestCase):
    def test_lower_layers_comments_and_strings_pass(self) -> None:
        text = """use crate::core::state::State; // crate::core::Pop
            pub(in crate::core) fn f<'a>(_: &'a str)
            { ('"', "crate::core::Pop }", r#"" crate::core::Pop"#) }
            mod tests { use super::super::*; }"""
        self.assertEqual(broker("core/settle/ack.rs", text), "")

    def test_every_spelling_of_a_higher_layer_fails(self) -> None:
        for text in [
            "use crate::core::receive::pop::Pop;",
            "use super::super::receive::pop;",
            "use crate::{error::Error, core::{state::State,\n receive::{self as up}}};",
            "use crate::core::Pop;",
            "use crate::core::Reset;",
            "use crate::core as all; fn f(_: all::Pop) {}",
            "fn f() { crate::core::receive::pop::go() }",
            "mod tests { use super::super::super::receive::*; }",
        ]:
            with self.subTest(text):
                self.assertIn(
                    "core/settle/ack.rs:1: settle/ may not use", broker("core/settle/ack.rs", text)
                )

    def test_a_neighbour_in_the_row_fails(self) -> None:
        self.assertIn(
            "may not use retention/", broker("core/inspect/mod.rs", "use super::retention::Plan;")
        )

    def test_the_whole_core_is_out_of_reach(self) -> None:
        for text in ["use crate::core::Core;", "use super::*;", "use crate::Broker;"]:
            with self.subTest(text):
                self.assertIn("above all layers", broker("core/settle/mod.rs", text))

    def test_a_file_outside_the_layers_fails(self) -> None:
        self.assertIn("in no layer", broker("core/helpers.rs", ""))

    def test_an_impl_away_from_home_fails(self) -> None:
        self.assertIn("impl Core belongs", broker("run.rs", "use crate::core::Core;\nimpl Core {}"))
        for text in [
            "impl crate::core::state::State {}",
            "use super::state::State as S;\nimpl<T> From<T> for S {}",
        ]:
            with self.subTest(text):
                self.assertIn("impl State belongs", broker("core/settle/mod.rs", text))

    def test_another_type_of_the_same_name_passes(self) -> None:
        self.assertEqual(broker("takeover.rs", "enum State {}\nimpl State {}"), "")

    def test_only_one_folder_names_the_records_of_an_end(self) -> None:
        text = "fn f(note: Note) { note.late_pops.clear() }"
        self.assertEqual(broker("core/ends/write.rs", text), "")
        self.assertIn("late_pops belongs in core/ends/", broker("core/settle/ack.rs", text))

    def test_a_circle_fails_also_through_a_re_export(self) -> None:
        for text in ["use super::b::B;", "use super::B;"]:
            with self.subTest(text):
                self.assertIn("imports itself", broker("core/state/a.rs", text))


class Sidecar(unittest.TestCase):
    def test_an_adapter_uses_the_core_and_its_libraries(self) -> None:
        self.assertEqual(
            sidecar("grpc/mod.rs", "use crate::{messaging::A, serve::B};\nuse tonic::Status;"), ""
        )

    def test_a_higher_folder_or_another_adapter_fails(self) -> None:
        for own, other in [
            ("remoting", "grpc"),
            ("grpc", "remoting"),
            ("messaging", "grpc"),
            ("receipts", "slots"),
        ]:
            with self.subTest(own):
                self.assertIn(
                    f"may not use {other}/", sidecar(f"{own}/mod.rs", f"use super::{other}::A;")
                )

    def test_grpc_below_the_adapters_fails(self) -> None:
        for text in [
            "use tonic::Status;",
            "fn f(_: prost_types::Duration) {}",
            "use waybill_protocol::{grpc as pb, names};",
            "use crate::Code;",
        ]:
            with self.subTest(text):
                self.assertIn("belongs in the gRPC adapter", sidecar("clients/mod.rs", text))


class Store(unittest.TestCase):
    def test_a_lower_layer_and_another_type_of_the_same_name_pass(self) -> None:
        self.assertEqual(store("tools/import.rs", "use crate::Store;"), "")
        self.assertEqual(store("bucket/client.rs", "struct Shared;\nimpl Shared {}"), "")

    def test_each_kind_of_violation_fails(self) -> None:
        for file, text, problem in [
            ("keys/find.rs", "use crate::Store;", "keys/ may not use api/"),
            ("engine/state.rs", "use crate::objects::link::Link;", "may not use objects/"),
            ("bucket/client.rs", "use crate::rows::Entry;", "may not use rows/"),
            ("log/writer.rs", "use crate::*;", "above all layers"),
            ("helpers.rs", "", "in no layer"),
            ("tools/import.rs", "use crate::Store;\nimpl Store {}", "impl Store belongs in api/"),
            ("api/read.rs", "impl crate::engine::Shared {}", "impl Shared belongs in engine/"),
            ("log/segment.rs", "use super::scan::Scanner;", "imports itself"),
        ]:
            with self.subTest(file):
                self.assertIn(problem, store(file, text))
