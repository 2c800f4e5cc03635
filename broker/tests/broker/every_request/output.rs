//! The text that a job writes.

use crate::jobs::output::{read, write};
use crate::support::{Got, Rig};

pub(super) async fn case(rig: &Rig, got: &Got) {
    assert_eq!(write(rig, got, 0, "text").await, None);
    assert_eq!(read(rig, "m000").await, "[1]text");
}
