//! The lease ledger: single rules, stored rows, and long random histories checked against a model.

mod collisions;
mod company;
mod keys;
mod machine;
mod model;
mod oracle;
mod ordered;
mod position;
mod rows;
mod rules;
mod support;
