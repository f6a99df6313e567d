//! JSON documents as compact text: parsing, paths and edits.
