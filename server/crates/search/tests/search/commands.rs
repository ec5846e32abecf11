//! The replies to queries, and the errors for what is outside the subset.

use velodrome_protocol::resp::Proto;
use velodrome_ring::key_slot;
use velodrome_search::Progress;

use crate::shard::{Shard, plain, words};

pub(crate) fn hashes() -> Shard {
    let mut shard = Shard::new(32 << 20);
    shard.load(&[
        "HSET d:1 tag 'Red, dark blue' id A-1 n 1 text 'The quick brown fox' v <1,0>",
        "FT.CREATE i PREFIX 1 d: SCHEMA tag TAG id AS code TAG SEPARATOR ; CASESENSITIVE \
         n NUMERIC SORTABLE text TEXT title TEXT WEIGHT 2 NOSTEM SORTABLE \
         v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC COSINE",
        r"HSET d:2 tag green id 'a-1;b,c' n 2.5 text 'brown, quick dogs: v1\.5' title b v <0,1>",
        "HSET d:3 tag red n -inf title 'A Fox' v <1,1>",
        "HSET d:4 title C v <0,0>",
        "HSET d:bad tag red n many",
        "HSET d:short tag red v <1>",
        "HSET other tag red",
        "SET d:string red",
    ]);
    shard
}

#[test]
fn filters_select_their_documents() {
    let mut shard = hashes();
    for (query, expected) in [
        ("*", "1 2 3 4"),
        ("", ""),
        ("@tag:{RED}", "1 3"),
        ("@tag:{ dark   blue | green }", "1 2"),
        (r"@tag:{dark\ blue}", "1"),
        ("@tag:{\"dark blue\"}", "1"),
        ("@tag:{gr*} | @tag:{*blue}", "1 2"),
        ("@tag:{*ar*}", "1"),
        (r"@tag:{gr\*}", ""),
        ("@tag:{$color}", "2"),
        (r"@code:{A\-1}", "1"),
        (r"@code:{b\,c}", "2"),
        ("-@tag:{red}", "2 4"),
        ("@n:[1 2.5]", "1 2"),
        ("@n:[(1 +inf]", "2"),
        ("@n:[-inf (2.5]", "1 3"),
        ("@n:[-$one $one]", "1"),
        ("@n:[2.5]", "2"),
        ("@n:[3 1]", ""),
        ("@text:QUICK", "1 2"),
        ("fox", "1 3"),
        ("@text|title:fox", "1 3"),
        ("@text:do*", "2"),
        ("@text:*row*", "1 2"),
        ("@text:(\"the quick brown\")", "1"),
        ("@text:(quick -fox)", "2"),
        (r"@text:v1\.5", "2"),
        ("@text:v1", ""),
        ("the", ""),
        ("the fox", "1 3"),
        ("@title:fox quick", ""),
        ("@tag:{red} @n:[1 1] | @tag:{green}", "1 2"),
        ("@tag:{red} (@n:[1 1] | @tag:{green})", "1"),
        ("-fox @n:[-inf inf]", "2"),
        ("(* -(fox | dogs))", "4"),
        ("@v:[VECTOR_RANGE 0.3 $x]", "1 3"),
        ("-@v:[VECTOR_RANGE 0 $x]=>{$EPSILON: 0.1}", "2 3 4"),
        ("(@v:[VECTOR_RANGE 2 $x]=>{$YIELD_DISTANCE_AS: d} @tag:{green})", "2"),
        ("*=>[KNN 9 @v $x]", "1 3 2"),
        ("(brown)=>[KNN 2 @v $x EF_RUNTIME 5 AS d]", "1 2"),
        ("-@n:[1 1]=>[KNN $one @v $x]=>{$yield_distance_as: d; $ef_runtime: 1}", "3"),
        ("*=>[KNN 0 @v $x]", ""),
    ] {
        let mut request =
            words("FT.SEARCH i _ NOCONTENT PARAMS 6 color Green one 1 x <2,0> DIALECT 2");
        request[2] = query.into();
        let keys = expected.split_whitespace().map(|it| format!(" d:{it}"));
        let expected = format!("{}{}", keys.clone().count(), keys.collect::<String>());
        assert_eq!(plain(&shard.run(request)), expected, "{query}");
    }
}

#[test]
fn a_minus_before_a_digit_is_a_sign() {
    let mut shard = hashes();
    for (key, text) in [("d:5", r"\-100123"), ("d:6", "100123"), ("d:7", r"\-1\.5 \-inf fox")] {
        shard.run(["HSET", key, "text", text].map(Vec::from).into());
    }
    for (query, expected) in [
        ("@text:-100123", "1 d:5"),
        ("@text:(-100123)", "1 d:5"),
        ("-100123", "1 d:5"),
        ("-100*", "1 d:5"),
        ("-1.5 fox", "1 d:7"),
        ("-inf", "1 d:7"),
        ("-7", "0"),
        ("100123 -(-100123)", "1 d:6"),
    ] {
        for dialect in [1, 2] {
            let mut request = words(&format!("FT.SEARCH i _ NOCONTENT DIALECT {dialect}"));
            request[2] = query.into();
            assert_eq!(plain(&shard.run(request)), expected, "{query}");
        }
    }
}

#[test]
fn options_shape_the_reply() {
    let mut shard = hashes();
    shard.load(&["HSET d:5 n 7 extra yes"]);
    for (request, expected) in [
        ("'@n:[7 7]'", "1 d:5 n 7 extra yes"),
        ("'@n:[7 7]' SORTBY n", "1 d:5 n 7 extra yes"),
        ("* LIMIT 0 0", "5"),
        ("* RETURN 0 LIMIT 3 9", "5 d:4 d:5"),
        ("* RETURN 5 code AS c extra absent LIMIT 0 1", "5 d:1 c A-1"),
        ("* NOCONTENT SORTBY n", "5 d:3 d:1 d:2 d:5 d:4"),
        ("* NOCONTENT SORTBY n DESC LIMIT 1 4", "5 d:2 d:1 d:3 d:4"),
        ("* NOCONTENT SORTBY title ASC", "5 d:3 d:2 d:4 d:1 d:5"),
        ("* NOCONTENT SORTBY tag DESC", "5 d:3 d:2 d:1 d:4 d:5"),
        (
            "'*=>[KNN 2 @v $x]' PARAMS 2 x <1,0> RETURN 1 __v_score",
            "2 d:1 __v_score 0 d:3 __v_score 0.292893230915",
        ),
        ("'*=>[KNN 2 @v $x]' PARAMS 2 x <1,0> NOCONTENT SORTBY n", "2 d:3 d:1"),
        ("'*=>[KNN 3 @v $x AS d]' PARAMS 2 x <1,0> NOCONTENT SORTBY d DESC LIMIT 0 1", "3 d:2"),
    ] {
        assert_eq!(shard.send(&format!("FT.SEARCH i {request}")), expected, "{request}");
    }
    shard.proto = Proto::Resp3;
    let reply = String::from_utf8(shard.run(words("FT.SEARCH i @n:[7] RETURN 1 n"))).unwrap();
    let expected = "%5 $10 attributes *0 $6 format +STRING $7 results *1 %3 $2 id $3 d:5 \
                    $16 extra_attributes %1 $1 n $1 7 $6 values *0 $13 total_results :1 $7 warning *0 ";
    assert_eq!(reply.replace("\r\n", " "), expected);
}

#[test]
fn json_documents_are_indexed_by_paths() {
    let mut shard = Shard::new(32 << 20);
    shard.load(&[
        "FT.CREATE j ON JSON SCHEMA $.tags[*] AS tags TAG $.ok AS ok TAG $.n AS n NUMERIC \
         $.text AS text TEXT $.v[*] AS v VECTOR HNSW 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2",
        r#"JSON.SET a $ '{"tags":["x,y","q\"z"],"ok":true,"n":[1,5.0],"v":[[0,0],[9,9]],"o":{"p":null}}'"#,
        r#"JSON.SET b $ '{"tags":[null],"ok":false,"n":2.0,"text":["one two","three"],"v":[[5,5]]}'"#,
        r#"JSON.SET wrong $ '{"n":"1"}'"#,
        "HSET hash n 1",
    ]);
    for (request, expected) in [
        (r#"'@tags:{x\,y} @tags:{q\"z}' NOCONTENT"#, "1 a"),
        ("@tags:{x} NOCONTENT", "0"),
        ("@ok:{false} RETURN 4 ok n text $.absent", r#"1 b ok 0 n 2 text ["one two","three"]"#),
        ("'@n:[5 5]' RETURN 6 $.o $.o.p AS p tags unknown", r#"1 a $.o {"p":null} p $-1 tags x,y"#),
        ("'@n:[5 5]' RETURN 1 tags DIALECT 3", r#"1 a tags ["x,y","q\"z"]"#),
        ("'\"one two\"' NOCONTENT", "1 b"),
        ("'\"two three\"' NOCONTENT", "0"),
        ("'*=>[KNN 5 @v $x AS d]' PARAMS 2 x <8,8> RETURN 1 d", "2 a d 2 b d 18"),
    ] {
        assert_eq!(shard.send(&format!("FT.SEARCH j {request}")), expected, "{request}");
    }
    shard.load(&["JSON.SET wrong $.n 3", "JSON.DEL a $.n"]);
    assert_eq!(shard.send("FT.SEARCH j '@n:[3 9]'"), r#"1 wrong $ {"n":3}"#);
}

#[test]
fn a_document_cannot_multiply_into_the_index_or_a_reply() {
    let mut shard = Shard::new(32 << 20);
    shard.load(&[
        "FT.CREATE j ON JSON SCHEMA $.t AS t TAG SEPARATOR ,",
        "JSON.SET list $ [[1,2,3]]",
    ]);
    let mut request = words("JSON.SET many $");
    request.push(format!(r#"{{"t":"{}"}}"#, "a,".repeat(65_537)).into());
    shard.run(request);
    assert_eq!(shard.send("FT.SEARCH j * NOCONTENT"), "1 list");
    let repeating = format!("FT.SEARCH j * RETURN 1 $[{}0] DIALECT 3", "0,".repeat(20));
    assert!(shard.send(&repeating).contains("repeats its document"));
}

#[test]
fn info_has_the_attributes_of_redis_and_names_a_rejected_document() {
    let mut shard = hashes();
    shard.load(&["DEL d:short"]);
    let info = shard.send("FT.INFO i");
    for expected in [
        "index_name i index_options index_definition key_type HASH prefixes d: default_score 1 ",
        "identifier tag attribute tag type TAG SEPARATOR , identifier id attribute code type TAG \
         SEPARATOR ; CASESENSITIVE identifier n attribute n type NUMERIC SORTABLE UNF identifier",
        "type TEXT WEIGHT 2 SORTABLE NOSTEM identifier v attribute v type VECTOR algorithm FLAT \
         data_type FLOAT32 dim 2 distance_metric COSINE num_docs 4 ",
        "hash_indexing_failures 1 total_indexing_time 0 indexing 0 percent_indexed 1 ",
        "Field 'n' is not a number, or has too many values last indexing error key d:bad",
    ] {
        assert!(info.contains(expected), "{expected} is not in {info}");
    }
}

#[test]
fn errors_name_their_cause() {
    let mut shard = hashes();
    let vector = "VECTOR FLAT 6 TYPE FLOAT32 DISTANCE_METRIC L2 DIM";
    let fields: String = (0..129).map(|at| format!(" f{at} TAG")).collect();
    for (request, expected) in [
        ("FT.CREATE x SCHEMA f GEO".to_owned(), "the type GEO of field 'f'"),
        ("FT.CREATE x FILTER @a>1 SCHEMA f TAG".into(), "the option FILTER"),
        ("FT.CREATE x SCHEMA f TAG INDEXMISSING g TAG".into(), "the option INDEXMISSING"),
        ("FT.CREATE x SCHEMA f VECTOR FLAT 2 TYPE FLOAT16".into(), "TYPE FLOAT16"),
        ("FT.CREATE x SCHEMA f VECTOR SVS-VAMANA 0".into(), "SVS-VAMANA"),
        ("FT.CREATE x SCHEMA f VECTOR FLAT 2 DIM 3".into(), "needs TYPE, DIM and"),
        (format!("FT.CREATE x SCHEMA f {vector} 32769"), "DIM must be 1 to 32768"),
        ("FT.CREATE x SCHEMA f TAG f TEXT".into(), "Duplicate field"),
        (format!("FT.CREATE x SCHEMA{fields}"), "at most 128 fields"),
        (format!("FT.CREATE x PREFIX 1 {} SCHEMA f TAG", "p".repeat(65_536)), "64 KiB"),
        ("FT.CREATE x PREFIX 1 p".into(), "No schema"),
        ("FT.SEARCH i * WITHSCORES".into(), "the option WITHSCORES"),
        ("FT.SEARCH i * SCORER BM25".into(), "the option SCORER"),
        ("FT.SEARCH i %fox%".into(), "fuzzy"),
        ("FT.SEARCH i ~fox".into(), "optional"),
        ("FT.SEARCH i ismissing(@tag)".into(), "ismissing"),
        ("FT.SEARCH i @n>1".into(), "comparison operators"),
        ("FT.SEARCH i 'fox=>{$weight: 2}'".into(), "$weight"),
        ("FT.SEARCH i gpt-4".into(), "hyphen"),
        ("FT.SEARCH i @none:{x}".into(), "Unknown field at offset 1 near none"),
        ("FT.SEARCH i @tag:red".into(), "'tag' is a TAG field, so write @tag:{tag}"),
        ("FT.SEARCH i @tag:{}".into(), "Syntax error at offset 6 near }"),
        ("FT.SEARCH i '@n:[1 x]'".into(), "expected a number"),
        ("FT.SEARCH i (fox".into(), "near the end"),
        ("FT.SEARCH i * SORTBY none".into(), "`none` not loaded nor in schema"),
        ("FT.SEARCH i * LIMIT 1 1000000".into(), "limited to 1000000"),
        ("FT.SEARCH i '*=>[KNN 1000001 @v $x]' PARAMS 2 x <1,0>".into(), "limited to 1000000"),
        ("FT.SEARCH i '*=>[KNN 1 @v $x]'".into(), "No such parameter `x`"),
        ("FT.SEARCH i '*=>[KNN 1 @v $x]' PARAMS 2 x <1>".into(), "8 bytes; it has 4"),
        ("FT.SEARCH i '*=>[KNN 1 @v $x]' PARAMS 2 x <1,NaN>".into(), "finite"),
        (format!("FT.SEARCH i {}", "(".repeat(65)), "at most 64 levels"),
        (format!("FT.SEARCH i {}", "-".repeat(60_000)), "at most 64 levels"),
        (format!("FT.SEARCH i {}", "x".repeat(65_537)), "64 KiB"),
        (format!("FT.SEARCH i '{}' PARAMS 2 p {}", "$p ".repeat(70), "x".repeat(1000)), "64 KiB"),
        (format!("FT.SEARCH i '{}'", "x ".repeat(1025)), "at most 1024 clauses"),
    ] {
        let reply = shard.send(&request);
        assert!(reply.starts_with("-ERR ") && reply.contains(expected), "{request:.80}: {reply}");
    }
}

#[test]
fn dialect_1_refuses_only_what_dialect_2_reads_differently() {
    let mut shard = hashes();
    let mut run =
        |query, dialect| shard.send(&format!("FT.SEARCH i '{query}' NOCONTENT {dialect}"));
    for query in ["a1 b1 | c1", "-fox quick", "-fox | quick", "@text:quick fo*", "@text:fox|dogs"] {
        assert!(run(query, "").contains("send DIALECT 2"), "{query}");
        assert!(!run(query, "DIALECT 2").starts_with('-'), "{query}");
    }
    for query in [
        "((@tag:{red})| (@tag:{green})) (@n:[1 inf])",
        "(-(@tag:{red})) -(@n:[1 1])",
        "@tag:{red} fox",
        "@text:fox @n:[1 1]",
        "@text:(fox|dogs)",
    ] {
        assert_eq!(run(query, ""), run(query, "DIALECT 2"), "{query}");
    }
}

#[test]
fn in_dialect_1_a_field_covers_a_run_of_words() {
    let mut shard = hashes();
    for (query, expected) in [
        ("@text:fox quick", "1 d:1"),
        ("@text:dogs b", "0"),
        ("@text:dogs of b", "1 d:2"),
        ("@text:brown quick @n:[2 3]", "1 d:2"),
        ("(@text:'fox quick')", "1 d:1"),
        ("(@text:'do*')", "1 d:2"),
    ] {
        assert_eq!(shard.send(&format!("FT.SEARCH i \"{query}\" NOCONTENT")), expected, "{query}");
    }
    assert_eq!(shard.send("FT.SEARCH i '@text:dogs b' NOCONTENT DIALECT 2"), "1 d:2");
}

#[test]
fn a_zero_vector_lists_the_documents_at_distance_1() {
    let request = "FT.SEARCH i '-@tag:{red}=>[KNN 9 @v $x AS d]' PARAMS 2 x <0,0> RETURN 1 d";
    assert_eq!(hashes().send(request), "2 d:2 d 1 d:4 d 1");
}

#[test]
fn a_query_waits_for_an_uncommitted_slot_only_if_that_matters() {
    let mut shard = hashes();
    shard.settle();
    shard.engine.effects_mut().uncommitted.push(key_slot(b"d:2"));
    assert_eq!(shard.send("FT.SEARCH i @tag:{red} NOCONTENT"), "2 d:1 d:3");
    for (change, query) in [("EXPIRE d:2 9", "@tag:{green}"), ("DEL d:2", "@tag:{red}")] {
        shard.load(&[change]);
        let mut running = shard.begin(words(&format!("FT.SEARCH i {query}"))).unwrap();
        assert_eq!(shard.step(&mut running), Ok(Progress::Blocked(key_slot(b"d:2"))), "{change}");
    }
}

#[test]
fn a_long_query_survives_the_loss_of_its_best_hit_and_obeys_its_timeout() {
    let mut shard = hashes();
    shard.settle();
    for number in 0..2_000 {
        shard.load(&[&format!("HSET d:far:{number} v <-1,{number}>")]);
    }
    shard.settle();
    let request = "FT.SEARCH i '*=>[KNN 1 @v $x]' PARAMS 2 x <1,0> RETURN 1 n TIMEOUT 5";
    let [mut first, mut second] = [(); 2].map(|()| shard.begin(words(request)).unwrap());
    assert_eq!(shard.step(&mut first), Ok(Progress::Paused));
    shard.load(&["DEL d:1"]);
    while shard.step(&mut first) == Ok(Progress::Paused) {}
    assert_eq!(plain(&shard.finish(first)), "1 d:1 n 1");
    shard.ctx.now_ms += 6;
    assert!(shard.step(&mut second).unwrap_err().contains("Timeout"));
}
