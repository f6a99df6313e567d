//! Golden scripts, properties and limits, through the crate's public API.

#[path = "../laws/mod.rs"]
mod laws;

mod aggregations;
mod costs;
mod edges;
mod generate;
mod large;
mod pages;
mod properties;
mod scripts;
