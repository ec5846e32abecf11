//! `FT.INFO`, with the fields of Redis 8 in its order, because clients read them by position. Those
//! about inverted indexes, garbage collection, cursors and usage are 0.

use velodrome_protocol::resp::{Encoded, Encoder};

use crate::arguments::quoted;
use crate::index::{Index, State};
use crate::schema::{Field, FieldKind, Schema};
use crate::text::StopWords;

/// What one shard, or all together, have of an index.
#[derive(Debug, Default)]
pub(crate) struct Census {
    documents: i64,
    rejected: i64,
    bytes: i64,
    vector_bytes: i64,
    /// The shards that lack the memory to list their keys.
    incomplete: i64,
    /// The number of a field that does not parse, and the key of its document.
    example: Option<(u8, Vec<u8>)>,
}

impl Census {
    pub(crate) fn count(&mut self, key: &[u8], state: State) {
        self.documents += i64::from(state == State::Indexed);
        if let State::Rejected { field } = state {
            self.rejected += 1;
            self.example.get_or_insert_with(|| (field, key.to_vec()));
        }
    }

    pub(crate) fn finish(&mut self, index: &Index, is_complete: bool) {
        let fields = index.schema().fields.iter().enumerate();
        let vectors = fields.filter(|(_, field)| matches!(field.kind, FieldKind::Vector { .. }));
        self.vector_bytes = vectors.map(|(at, _)| index.column(at).bytes() as i64).sum();
        (self.bytes, self.incomplete) = (index.bytes() as i64, (!is_complete).into());
    }

    /// Writes a shard's part.
    pub(crate) fn write(&self, out: &mut Encoder<'_>) {
        let sums = [self.documents, self.rejected, self.bytes, self.vector_bytes, self.incomplete];
        out.array(sums.len() + 2 * usize::from(self.example.is_some()));
        sums.into_iter().for_each(|number| out.integer(number));
        if let Some((field, key)) = &self.example {
            out.integer((*field).into());
            out.bulk(key);
        }
    }

    fn add(&mut self, part: &[u8]) {
        let Self { documents, rejected, bytes, vector_bytes, incomplete, example } = self;
        let mut part = Encoded(part).elements();
        let sums = [documents, rejected, bytes, vector_bytes, incomplete];
        sums.into_iter().zip(&mut part).for_each(|(sum, number)| *sum += number.integer());
        if let (Some(field), Some(key)) = (part.next(), part.next()) {
            *example = Some((field.integer() as u8, key.bulk().to_vec()));
        }
    }
}

/// Writes the reply to `FT.INFO`, given the shards' parts.
pub fn write_info(name: &[u8], schema: &Schema, parts: &[impl AsRef<[u8]>], out: &mut Encoder<'_>) {
    let mut census = Census::default();
    parts.iter().for_each(|part| census.add(part.as_ref()));
    let mebibytes = |bytes: i64| bytes as f64 / f64::from(1 << 20);
    out.map(34 + usize::from(matches!(schema.stop_words, StopWords::Custom(_))));
    out.field("index_name").bulk(name);
    out.field("index_options").array(0);
    out.field("index_definition").map(4);
    out.field("key_type").simple(if schema.is_json { "JSON" } else { "HASH" });
    out.field("prefixes").bulks(schema.prefixes.iter());
    out.field("default_score").double(schema.score);
    out.field("indexes_all").simple("false");
    out.field("attributes").array(schema.fields.len());
    schema.fields.iter().for_each(|field| write_attribute(field, out));
    out.field("num_docs").integer(census.documents);
    out.field("max_doc_id").integer(census.documents + census.rejected);
    write_zeros("num_terms num_records", out);
    write_zero_doubles("inverted_sz_mb", out);
    out.field("vector_index_sz_mb").double(mebibytes(census.vector_bytes));
    write_zeros("total_inverted_index_blocks", out);
    write_zero_doubles("offset_vectors_sz_mb doc_table_size_mb sortable_values_size_mb", out);
    write_zero_doubles("key_table_size_mb tag_overhead_sz_mb text_overhead_sz_mb", out);
    out.field("total_index_memory_sz_mb").double(mebibytes(census.bytes));
    write_zero_doubles("geoshapes_sz_mb records_per_doc_avg bytes_per_record_avg", out);
    write_zero_doubles("offsets_per_term_avg offset_bits_per_record_avg", out);
    out.field("hash_indexing_failures").integer(census.rejected);
    write_zero_doubles("total_indexing_time", out);
    out.field("indexing").integer((census.incomplete > 0).into());
    out.field("percent_indexed").double(1.0 - census.incomplete as f64 / parts.len().max(1) as f64);
    write_zeros("number_of_uses cleaning", out);
    out.field("gc_stats").map(7);
    write_zero_doubles("bytes_collected total_ms_run total_cycles average_cycle_time_ms", out);
    write_zero_doubles("last_run_time_ms gc_numeric_trees_missed gc_blocks_denied", out);
    out.field("cursor_stats").map(4);
    write_zeros("global_idle global_total index_capacity index_total", out);
    if let StopWords::Custom(words) = &schema.stop_words {
        out.field("stopwords_list").bulks(words.iter());
    }
    out.field("dialect_stats").map(4);
    write_zeros("dialect_1 dialect_2 dialect_3 dialect_4", out);
    let example =
        census.example.and_then(|(at, key)| Some((mismatch(schema.fields.get(at as usize)?), key)));
    let (error, key) = example.unwrap_or_else(|| ("N/A".into(), "N/A".into()));
    out.field("Index Errors").map(4);
    out.field("indexing failures").integer(census.rejected);
    out.field("last indexing error").bulk_str(&error);
    out.field("last indexing error key").bulk(&key);
    let status = if census.incomplete > 0 { "OOM failure" } else { "OK" };
    out.field("background indexing status").simple(status);
    out.field("field statistics").array(schema.fields.len());
    for field in &schema.fields {
        out.map(2);
        out.field("identifier").bulk(&field.location.identifier);
        out.field("attribute").bulk(&field.name);
    }
}

fn write_zeros(names: &str, out: &mut Encoder<'_>) {
    names.split(' ').for_each(|name| out.field(name).integer(0));
}

fn write_zero_doubles(names: &str, out: &mut Encoder<'_>) {
    names.split(' ').for_each(|name| out.field(name).double(0.0));
}

fn write_attribute(field: &Field, out: &mut Encoder<'_>) {
    let mut bytes = Vec::new();
    let options = write_options(field.kind, &mut Encoder::new(&mut bytes, out.proto()));
    match out.is_resp3() {
        true => out.map(4 + options),
        false => out.array(2 * (3 + options) + field.flags.len()),
    }
    out.field("identifier").bulk(&field.location.identifier);
    out.field("attribute").bulk(&field.name);
    out.field("type").simple(field.kind.name());
    out.encoded(&bytes);
    if out.is_resp3() {
        out.field("flags").array(field.flags.len());
    }
    field.flags.iter().for_each(|flag| out.simple(flag));
}

/// Writes the options that have values, and returns their number.
fn write_options(kind: FieldKind, out: &mut Encoder<'_>) -> usize {
    match kind {
        FieldKind::Numeric => return 0,
        FieldKind::Tag { separator, .. } => out.field("SEPARATOR").bulk(separator.as_slice()),
        FieldKind::Text { weight } => out.field("WEIGHT").double(weight),
        FieldKind::Vector { dimensions, metric, hnsw } => {
            out.field("algorithm").simple(if hnsw.is_some() { "HNSW" } else { "FLAT" });
            out.field("data_type").simple("FLOAT32");
            out.field("dim").integer(dimensions as i64);
            out.field("distance_metric").simple(metric.name());
            let Some(hnsw) = hnsw else { return 4 };
            out.field("M").integer(hnsw.m as i64);
            out.field("ef_construction").integer(hnsw.ef_construction as i64);
            out.field("ef_runtime").integer(hnsw.ef_runtime as i64);
            return 7;
        }
    }
    1
}

/// Why a field keeps a document out of the index.
fn mismatch(field: &Field) -> String {
    let expected = match field.kind {
        FieldKind::Tag { .. } => "a string or a boolean".to_owned(),
        FieldKind::Numeric => "a number".to_owned(),
        FieldKind::Text { .. } => "a string".to_owned(),
        FieldKind::Vector { dimensions, .. } => {
            format!("a vector of {dimensions} finite FLOAT32 components")
        }
    };
    format!("Field '{}' is not {expected}, or has too many values", quoted(&field.name))
}
