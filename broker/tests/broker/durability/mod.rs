//! What was confirmed survives crashes, damage and slow or small disks.

mod crash;
mod damage;
pub(crate) mod repair;
mod slow_disk;
mod slow_jobs;
mod small_log;
mod start;
