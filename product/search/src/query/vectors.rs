//! Parses the clauses of a query that compare vectors: `KNN` and `VECTOR_RANGE`.
//!
//! These are methods of the parser in `parser.rs`. Each clause adds a [`QueryVector`]: the query's
//! vector with its field and its radius. The vector always comes from a parameter, and is checked
//! against the field's type here, so a scan can rely on its length and on finite elements.
//!
//! Every search is exact. So the options that tune an approximate search are checked, and then
//! ignored.

use super::fields::unknown_field;
use super::parser::Parser;
use super::{Filter, Nearest, Query, QueryVector};
use crate::definition::{Kind, Schema};
use crate::error::{Error, Result};
use crate::limits::{PROBES_MAX, ROWS_MAX};
use crate::vector::Space;
use crate::words::{bad_arguments, count, keyword, magnitude, number, unknown_argument};

impl Parser<'_> {
    /// Reads `[KNN count @field $vector option value …]` and its attributes.
    pub(super) fn nearest(&mut self) -> Result<()> {
        self.cursor.expect("[")?;
        self.cursor.expect("KNN")?;
        let count = count(self.argument()?, "KNN")?;
        if count > ROWS_MAX {
            return Err(Error::too_many("nearest neighbours", ROWS_MAX));
        }
        let name = self.field_name()?;
        let probe = self.probe(&name, f64::INFINITY)?;
        // Redis's name for the distance, unless `AS` gives another.
        self.query.probes[probe].name = Some([b"__", name.as_slice(), b"_score"].concat());
        while !self.cursor.take("]") {
            let option = keyword(self.argument()?);
            let value = self.argument()?;
            self.vector_option(probe, &option, value)?;
        }
        // `KNN` has the attributes of a range, so a throwaway range takes them. As in Redis, the
        // attributes of words don't reach the filter of `KNN`.
        let attributes = self.attributes()?;
        self.apply(&attributes, &mut Filter::VectorRange(probe), self.query.terms.len())?;
        self.query.nearest = Some(Nearest { probe, count });
        Ok(())
    }

    /// Reads the rest of `@name:[VECTOR_RANGE radius $vector]`.
    pub(super) fn vector_range(&mut self, name: &[u8]) -> Result<Filter> {
        let word = self.argument()?;
        let is_unbounded = number(word) == Some(f64::INFINITY);
        let radius = if is_unbounded { f64::INFINITY } else { magnitude(word, "VECTOR_RANGE")? };
        let probe = self.probe(name, radius)?;
        self.cursor.expect("]")?;
        Ok(Filter::VectorRange(probe))
    }

    /// Applies an option of `KNN`, or an attribute of either clause.
    pub(super) fn vector_option(&mut self, probe: usize, option: &str, value: &[u8]) -> Result<()> {
        match option {
            "AS" | "YIELD_DISTANCE_AS" => self.query.probes[probe].name = Some(value.to_vec()),
            // These options buy accuracy with time, and an exact search has all accuracy.
            "EF_RUNTIME" | "EPSILON" | "BATCH_SIZE" | "SHARD_K_RATIO" => {
                magnitude(value, option)?;
            }
            "HYBRID_POLICY" if ["BATCHES", "ADHOC_BF"].contains(&keyword(value).as_str()) => {}
            "HYBRID_POLICY" => return Err(bad_arguments(option, "use BATCHES or ADHOC_BF")),
            _ => return Err(unknown_argument(option.as_bytes())),
        }
        Ok(())
    }

    /// Reads `$vector`, and returns the position of its probe for the field `name`.
    fn probe(&mut self, name: &[u8], radius: f64) -> Result<usize> {
        let (field, space) = vector_field(self.schema, name)?;
        if self.query.probes.len() == PROBES_MAX {
            return Err(Error::too_many("vectors in the query", PROBES_MAX));
        }
        let probe = QueryVector::new(field, space, self.parameter()?, radius)?;
        self.query.probes.push(probe);
        Ok(self.query.probes.len() - 1)
    }
}

impl Query {
    /// Adds the `KNN` of `FT.HYBRID`: keeps the `count` matches that are nearest to `vector` in the
    /// field `name`, within `radius`.
    pub(crate) fn keep_nearest(
        &mut self,
        schema: &Schema,
        name: &[u8],
        vector: &[u8],
        radius: f64,
        count: usize,
    ) -> Result<()> {
        let (field, space) = vector_field(schema, name)?;
        self.nearest = Some(Nearest { probe: self.probes.len(), count });
        self.probes.push(QueryVector::new(field, space, vector, radius)?);
        Ok(())
    }
}

impl QueryVector {
    fn new(field: usize, space: Space, vector: &[u8], radius: f64) -> Result<Self> {
        let vector = space.vector(vector).map_err(|cause| Error::QueryVector(Box::new(cause)))?;
        // The radius is rounded as distances are. So a distance that a reply has printed, used as a
        // radius, includes its document.
        let radius = space.rounded(radius);
        Ok(Self { field, vector, radius, name: None })
    }
}

/// The position and the type of the vector field `name`.
fn vector_field(schema: &Schema, name: &[u8]) -> Result<(usize, Space)> {
    let field = schema.position(name).ok_or_else(|| unknown_field(name, "VECTOR"))?;
    let Kind::Vector { space, .. } = schema.fields[field].kind else {
        return Err(unknown_field(name, "VECTOR"));
    };
    Ok((field, space))
}
