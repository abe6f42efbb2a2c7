//! Aggregations from their words to their replies, over documents that are dealt to several cores.

use std::collections::BTreeMap;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use proptest::prelude::*;

use super::*;
use crate::{LoadedDocument, ReplyValue, SearchError, SearchMeter, without_pause};

/// A key with its fields. In JSON, a field is a path with the array of its matches.
type SampleDocument = (String, Vec<(&'static str, String)>);

fn document(key: &str, fields: &[(&'static str, &str)]) -> SampleDocument {
    (key.into(), fields.iter().map(|&(name, value)| (name, value.into())).collect())
}

/// Words are separated by spaces, and `~` is a space within a word. The attributes are `n` and `m`, which are numeric,
/// `t`, `u`, and the sortable `s`. A query other than `*` yields the distance `d`.
fn plan(words: &str, is_json: bool) -> Result<AggregatePlan, SearchError> {
    let words: Vec<String> = words.split(' ').map(|word| word.replace('~', " ")).collect();
    let arguments = AggregateArguments::parse(&words)?;
    let distances = if arguments.query() == b"*" { vec![] } else { vec![b"d".to_vec()] };
    AggregatePlan::new(&arguments, is_json, &distances, |name| {
        matches!(name, b"n" | b"m" | b"t" | b"u" | b"s").then(|| AggregateAttribute {
            identifier: [if is_json { &b"$."[..] } else { b"" }, name].concat(),
            is_numeric: matches!(name, b"n" | b"m"),
            is_sortable: name == b"s",
            is_folded: name == b"s",
        })
    })
}

fn input(plan: &AggregatePlan, (key, fields): &SampleDocument) -> AggregateInput {
    let value =
        |name: &Vec<u8>| fields.iter().find(|field| field.0.as_bytes() == name).map(|field| field.1.clone().into());
    let whole =
        fields.iter().filter(|_| plan.wanted().whole).map(|(name, value)| ((*name).into(), value.clone().into()));
    let values = plan.wanted().identifiers.iter().map(value).collect();
    let document = LoadedDocument { version: 0, whole: whole.collect(), values };
    AggregateInput { key: key.clone().into(), score: 0.25, distances: vec![Some(0.5)], document }
}

async fn run(
    plan: &AggregatePlan,
    cores: &[Vec<SampleDocument>],
    is_resp3: bool,
    meter: &mut SearchMeter,
) -> Result<AggregateOutcome, SearchError> {
    let mut coordinator = Aggregation::new(plan.clone());
    for documents in cores {
        let mut core = Aggregation::new(plan.clone());
        for document in documents {
            core.add(input(plan, document), meter).await?;
        }
        coordinator.merge(core.into_partial(meter).await, meter).await?;
    }
    coordinator.finish(is_resp3, meter).await
}

fn written(reply: &ReplyValue) -> String {
    match reply {
        ReplyValue::Integer(number) => number.to_string(),
        ReplyValue::Simple(text) => (*text).into(),
        ReplyValue::Bulk(text) => String::from_utf8_lossy(text).into(),
        ReplyValue::Array(items) => format!("[{}]", items.iter().map(written).collect::<Vec<_>>().join(" ")),
        ReplyValue::Map(pairs) => {
            let pairs: Vec<_> = pairs.iter().map(|(name, value)| written(name) + "=" + &written(value)).collect();
            format!("{{{}}}", pairs.join(" "))
        }
        other => format!("{other:?}"),
    }
}

fn reply_of(words: &str, is_json: bool, cores: &[Vec<SampleDocument>]) -> String {
    match plan(words, is_json).and_then(|plan| without_pause(run(&plan, cores, false, &mut SearchMeter::default()))) {
        Ok(AggregateOutcome::Reply(reply)) => written(&reply),
        Ok(AggregateOutcome::Cursor(_)) => "a cursor".into(),
        Err(error) => error.text().into(),
    }
}

fn three() -> Vec<Vec<SampleDocument>> {
    vec![
        vec![document("c", &[("n", "3"), ("t", "x"), ("u", "p, q")])],
        vec![],
        vec![document("b", &[("n", "10"), ("t", "x"), ("u", "q")]), document("a", &[("n", "8.0"), ("s", "Ab")])],
    ]
}

fn numbered(count: usize, fields: impl Fn(usize) -> Vec<(&'static str, String)>) -> Vec<Vec<SampleDocument>> {
    vec![(0..count).map(|number| (format!("k{number:05}"), fields(number))).collect()]
}

/// Each line is `given => expected`. An expected text that begins with `ERR` need only begin the answer.
fn check_lines(lines: &str, answer: impl Fn(&str) -> String) {
    for line in lines.trim().lines() {
        let (given, expected) = line.trim().split_once(" => ").unwrap();
        let found = answer(given);
        assert!(
            found == expected || expected.starts_with("ERR") && found.starts_with(expected),
            "{line}\ngave {found}"
        );
    }
}

#[test]
fn expressions_have_their_values() {
    let lines = r#"
        1 + 2 * 3 - 4 / 8 => 6.5
        10 - 3 - 2 => 5
        2 ^ 3 ^ 2 => 512
        -2^2 + 7 % 4 - -@n => 15
        1 / 3 => 0.333333333333
        1e-5 * 1.5 => 1.5e-05
        637387878524969984 * 10 => 6373878785249699840
        2 ^ 70 => 1.18059162072e+21
        inf - inf => nan
        1 / 0 => nan
        strlen(substr("hello", -6, 2)) + strlen(substr("hello", 1, -inf)) => 0
        "2" * "" => 0
        1 || 0 && 0 => 1
        !@n == 3 && @s == 'ab' => 1
        0 && "a" + 1 => 0
        "10" < "9" && "10" > 9 => 1
        1 == "a" => 0
        1 < "a" => ERR Could not convert
        @m + 1 => Null
        @m < 1 || @m >= 1 || @m == 0 || exists(@m) => 0
        @m == NULL => 1
        case(exists(@m), "a" + 1, 'it\'s') => it's
        case(@n, 1, 2) + 1 => 2
        floor(sqrt(@n)) + ceil(log2(9)) + abs(-1) + exp(log(1)) => 8
        abs("a") => nan
        upper("aé") => AÉ
        lower(1) => Null
        strlen(1) => ERR Invalid type
        contains("aaab aab", "aa") + contains("ababab", "abab") * 10 => 23
        startswith(@s, "a") => 1
        substr("hello", -4, -1) => ell
        substr("hello", 1, inf) => ello
        format("%s%% of %s, %s", @n, @__key, @m) => 8% of a, (null)
        format("%d", 1) => ERR Unknown format specifier
        format("%s") => ERR Not enough arguments
        split(" a, b,,c ") => [a b c]
        split("-a-;b", ";", "-") => [a b]
        timefmt(1709210096) => 2024-02-29T12:34:56Z
        timefmt(1709210096, "%a %e %b %y %s %Z") => Thu 29 Feb 24 1709210096 UTC
        timefmt(1e18) => Null
        parsetime("2024-02-29T12:34:56Z", "%FT%TZ") => 1709210096
        parsetime("1970-01-02 01:00 +0100", "%F %R %z") => 86400
        parsetime("x", "%F") => Null
        timefmt(month(1709210096) + hour(7300) + minute(61) + day(86401)) => 2024-02-02T02:01:00Z
        format("%s %s", dayofweek(1709210096), dayofyear(1709210096)) => 4 59
        year(1709210096) + monthofyear(1709210096) + dayofmonth(1709210096) => 2054
        geodistance("0,0", 1, 0) => 111226.3
        geodistance(0, 90, "77,90") => 0
        geodistance(0, 0, 1) => nan
        1 + => ERR Syntax error at offset 3
        (1 => ERR Syntax error
        1 2 => ERR Syntax error
        "a => ERR Syntax error
        n => ERR Unknown symbol 'n'
        @x => ERR Property `x` not loaded nor in schema
        abs(1, 2) => ERR Function 'abs' cannot take 2
        concat("a") => ERR Unknown function name 'concat'
        matched_terms() => ERR matched_terms() is not supported"#;
    check_lines(lines, |expression| {
        let reply = reply_of(
            &format!("* APPLY {} AS r LIMIT 0 1", expression.replace(' ', "~")),
            false,
            &[three()[2][1..].to_vec()],
        );
        reply.rsplit_once("r=").map_or(&*reply, |(_, value)| value.trim_end_matches("}]").trim()).into()
    });
}

#[test]
fn steps_give_their_rows() {
    let lines = "
        * => [3 {} {} {}]
        * LOAD 4 @__key n AS x => [3 {__key=a x=8} {__key=b x=10} {__key=c x=3}]
        * LOAD * APPLY @n+1 AS n LIMIT 0 1 => [3 {n=9 s=Ab}]
        knn ADDSCORES APPLY @__score+@d AS x LIMIT 2 5 => [3 {d=0.5 __score=0.25 x=0.75}]
        * SORTBY 4 @t DESC @n ASC => [3 {t=x n=3} {t=x n=10} {n=8}]
        * SORTBY 1 @n MAX 2 LIMIT 1 5 => [3 {n=8}]
        * LIMIT 0 1 SORTBY 2 @n DESC => [3 {n=10}]
        * SORTBY 1 @n FILTER @n>3 LIMIT 0 1 => [3 {n=8}]
        * FILTER @n>3 LIMIT 0 0 => [2]
        * SORTBY 1 @s MAX 1 => [3 {s=ab}]
        * SORTBY 1 @s MAX 1 LOAD 1 s => [3 {s=Ab}]
        * GROUPBY 1 @t REDUCE AVG 1 @n => [2 {t=x __generated_aliasavgn=6.5} {t=Null __generated_aliasavgn=8}]
        * GROUPBY 0 REDUCE STDDEV 1 n AS x REDUCE QUANTILE 2 n 0.5 AS y => [1 {x=3.60555127546 y=8}]
        * GROUPBY 0 REDUCE MAX 1 t AS x REDUCE MIN 1 m AS y REDUCE SUM 1 t AS z => [1 {x=x y=Null z=0}]
        * GROUPBY 0 REDUCE FIRST_VALUE 1 n AS x REDUCE FIRST_VALUE 4 __key BY n desc AS y => [1 {x=8 y=b}]
        * SORTBY 1 @n GROUPBY 0 REDUCE FIRST_VALUE 1 n AS x => [1 {x=3}]
        * APPLY split(@u) AS u GROUPBY 1 @u REDUCE COUNT 0 AS c => [3 {u=p c=1} {u=q c=2} {u=Null c=1}]
        * GROUPBY 1 @t REDUCE TOLIST 1 n AS l GROUPBY 0 REDUCE TOLIST 1 l AS l APPLY 1 AS x => [1 {l=[3 8 10] x=1}]
        * FILTER 0 GROUPBY 0 REDUCE COUNT 0 => [0]
        * GROUPBY 1 @t SORTBY 1 @n => ERR Property `n` not loaded nor in pipeline
        * GROUPBY 1 @t LOAD 1 n => ERR Bad arguments for LOAD
        * GROUPBY 1 @t REDUCE COUNT 0 AS t => ERR Property `t` specified more than once
        * GROUPBY 0 REDUCE QUANTILE 2 n 2 => ERR Bad arguments for QUANTILE
        * GROUPBY 0 REDUCE COLLECT 0 => ERR COLLECT is not supported
        * GROUPBY 0 REDUCE MEDIAN 0 => ERR No such reducer
        * LOAD 2 n => ERR Bad arguments for LOAD
        * LIMIT 5 0 => ERR Bad arguments for LIMIT
        * LIMIT -1 5 => ERR Bad arguments for LIMIT
        * WITHSCHEMA => ERR WITHSCHEMA is not supported
        * NOCONTENT => ERR Unknown argument `NOCONTENT`";
    check_lines(lines, |words| reply_of(words, false, &three()));
}

#[test]
fn a_json_path_gives_its_first_match() {
    let fields = [("$.n", "[1.5,2]"), ("$.t", r#"["a\",\n","b"]"#), ("$.o", r#"[{"a":[1,"]"]},2]"#), ("$.b", "[true]")];
    let lines = r#"
        * LOAD 6 n $.o $.b AS b none => [1 {n=1.5 $.o={"a":[1,"]"]} b=1}]
        * APPLY strlen(@t) AS t => [1 {t=4}]
        * APPLY @n*2 AS x DIALECT 3 => [1 {x=3 n=[1.5,2]}]
        * LOAD * APPLY @n AS x => ERR Property `n` not loaded nor in pipeline"#;
    check_lines(lines, |words| reply_of(words, true, &[vec![document("a", &fields)]]));
}

#[test]
fn the_options_of_the_query_are_handed_back() {
    let words = ["q", "VERBATIM", "LIMIT", "0", "1", "params", "2", "LIMIT", "v", "ADDSCORES", "DIALECT", "2"];
    let arguments = AggregateArguments::parse(&words).unwrap();
    assert_eq!(arguments.search_options().join(&b' '), b"VERBATIM params 2 LIMIT v DIALECT 2");
}

#[test]
fn a_last_sort_without_a_limit_gives_ten_rows() {
    let cores = numbered(12, |number| vec![("n", number.to_string())]);
    let rows = |words| reply_of(words, false, &cores).matches('{').count();
    assert_eq!(
        ["* SORTBY 1 @n", "* SORTBY 1 @n APPLY 1 LIMIT 0 11", "* SORTBY 1 @n GROUPBY 1 @n"].map(rows),
        [10, 11, 12]
    );
}

#[test]
fn a_cursor_gives_each_row_once_and_then_the_id_0() {
    let plan = plan("* LOAD 1 __key WITHCURSOR COUNT 2 MAXIDLE 1500.0", false).unwrap();
    let outcome = without_pause(run(&plan, &three(), false, &mut SearchMeter::default()));
    let Ok(AggregateOutcome::Cursor(mut cursor)) = outcome else { panic!("{outcome:?}") };
    let bytes = cursor.memory_bytes();
    assert_eq!(written(&cursor.page(None, 7, false)), "[[3 {__key=a} {__key=b}] 7]");
    assert!(!cursor.is_done() && cursor.memory_bytes() < bytes && cursor.max_idle_ms() == 1500);
    let last =
        "[{attributes=[] format=STRING results=[{extra_attributes={__key=c} values=[]}] total_results=3 warning=[]} 0]";
    assert_eq!(written(&cursor.page(Some(1), 7, true)), last);
    assert!(cursor.is_done());
}

#[test]
fn what_exceeds_a_limit_is_refused() {
    let refusal = |words: &str, cores: &[_]| reply_of(words, false, cores).chars().take(100).collect::<String>();
    for nested in ["(", "!", "-", "2^", "abs(", "case("] {
        assert!(refusal(&format!("* FILTER {}", nested.repeat(10_000)), &[]).contains("64 levels"), "{nested}");
    }
    assert_eq!(refusal(&format!("* FILTER 0{}", "||1".repeat(10_000)), &three()), "[3 {} {} {}]");
    assert!(refusal(&format!("* FILTER 0{}", "||1".repeat(50_000)), &[]).contains("the steps of the aggregation"));
    assert!(refusal(&format!("*{}", " FILTER 1".repeat(300)), &[]).contains("256 steps"));
    let doubling = " APPLY format('%s%s',@t,@t) AS t".repeat(40);
    assert!(refusal(&format!("*{doubling}"), &three()).contains("would exceed the limit of 1048576"));
    let wide = numbered(1, |_| vec![("t", "a,".repeat(300))]);
    assert!(refusal("* APPLY split(@t) AS t APPLY @t AS u GROUPBY 2 t u", &wide).contains("groups for one row"));

    let large = numbered(70, |number| vec![("t", format!("{number}{}", "x".repeat(1 << 20)))]);
    for words in ["* LOAD 1 t", "* GROUPBY 1 t", "* GROUPBY 0 REDUCE TOLIST 1 t"] {
        assert!(refusal(words, &large).starts_with("ERR the aggregation would hold more"), "{words}");
    }
    assert!(refusal("* SORTBY 2 t DESC MAX 40 APPLY 1 AS t", &large).starts_with("[70 {t=1} {t=1}"));
}

#[test]
fn a_partial_result_of_another_plan_is_refused() {
    let plans = ["* LOAD 1 n", "* LOAD 2 n t", "* GROUPBY 1 t REDUCE COUNT 0", "* GROUPBY 1 t REDUCE SUM 1 n"];
    let meter = &mut SearchMeter::default();
    for (made, merged) in plans.iter().flat_map(|made| plans.iter().map(move |merged| (made, merged))) {
        let mut core = Aggregation::new(plan(made, false).unwrap());
        without_pause(core.add(input(core.plan(), &three()[0][0]), meter)).unwrap();
        let partial = without_pause(core.into_partial(meter));
        let result = without_pause(Aggregation::new(plan(merged, false).unwrap()).merge(partial, meter));
        assert_eq!(result.is_ok(), made == merged);
    }
}

#[test]
fn estimates_and_samples_cover_a_large_group() {
    let cores = numbered(10_000, |number| vec![("n", number.to_string())]);
    let words = "* GROUPBY 0 REDUCE COUNT_DISTINCTISH 1 n AS c REDUCE RANDOM_SAMPLE 2 n 400 AS l \
        GROUPBY 1 c REDUCE AVG 1 l AS a REDUCE COUNT_DISTINCT 1 l AS l \
        FILTER abs(@c-10000)<900&&abs(@a-5000)<450&&@l==400";
    assert!(reply_of(words, false, &cores).starts_with("[1 {"));
}

#[test]
fn merging_sorting_and_the_reply_pause() {
    let cores = numbered(3000, |number| vec![("n", (number * 7919 % 3001).to_string())]);
    for words in ["* SORTBY 1 n MAX 3000", "* GROUPBY 1 n", "* GROUPBY 0 REDUCE TOLIST 1 n"] {
        let (plan, meter) = (plan(words, false).unwrap(), &mut SearchMeter::default());
        let (mut core, mut coordinator) = (Aggregation::new(plan.clone()), Aggregation::new(plan.clone()));
        cores[0].iter().for_each(|document| without_pause(core.add(input(&plan, document), meter)).unwrap());
        let partial = with_many_pauses(core.into_partial(meter));
        with_many_pauses(coordinator.merge(partial, meter)).unwrap();
        with_many_pauses(coordinator.finish(true, meter)).unwrap();
    }
}

fn with_many_pauses<T>(work: impl Future<Output = T> + Send) -> T {
    let (mut work, mut pauses) = (pin!(work), 0);
    loop {
        if let Poll::Ready(result) = work.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            assert!(pauses >= 8, "{pauses} pauses");
            return result;
        }
        pauses += 1;
    }
}

/// A document of the model: its core, its tag `t`, its small number `n`, and `m`, which may have any size.
type ModelDocument = (usize, Option<u8>, i32, f64);

/// Each with the number of its key, in any order.
fn model_documents() -> impl Strategy<Value = Vec<(usize, ModelDocument)>> {
    let any_size = prop_oneof![-1.0..1.0, Just(1e17), Just(-1e17), Just(0.1)];
    let documents = prop::collection::vec((0..4_usize, prop::option::of(0..3_u8), -6..6, any_size), 0..70);
    documents.prop_flat_map(|documents| Just(documents.into_iter().enumerate().collect::<Vec<_>>()).prop_shuffle())
}

fn dealt(documents: &[(usize, ModelDocument)], cores: usize) -> Vec<Vec<SampleDocument>> {
    let mut dealt = vec![Vec::new(); cores];
    for (key, (core, tag, n, m)) in documents {
        let fields =
            [("n", n.to_string()), ("m", m.to_string())].into_iter().chain(tag.map(|tag| ("t", tag.to_string())));
        dealt[core % cores].push((format!("k{key:02}"), fields.collect()));
    }
    dealt
}

fn listed(total: usize, rows: impl Iterator<Item = String>) -> String {
    format!("[{total}{}]", rows.map(|row| format!(" {{{row}}}")).collect::<String>())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_sort_equals_that_of_one_list(mut documents in model_documents(), offset in 0..6_usize, count in 1..20_usize) {
        let cores = dealt(&documents, 3);
        documents.retain(|(_, document)| document.2 != 0);
        documents.sort_by_key(|document| document.0);
        let page = |documents: &[(usize, ModelDocument)]| {
            let rows = documents.iter().skip(offset).take(count);
            listed(documents.len(), rows.map(|(key, document)| format!("__key=k{key:02} n={}", document.2)))
        };
        let words = |sort| format!("* LOAD 1 __key FILTER @n!=0{sort} LIMIT {offset} {count}");
        prop_assert_eq!(reply_of(&words(""), false, &cores), page(&documents));
        documents.sort_by_key(|(_, document)| -document.2);
        prop_assert_eq!(reply_of(&words(" SORTBY 2 @n DESC"), false, &cores), page(&documents));
    }

    #[test]
    fn groups_equal_those_of_one_list(mut documents in model_documents()) {
        let cores = dealt(&documents, 4);
        documents.sort_by_key(|document| document.0);
        let mut groups = BTreeMap::<_, Vec<(usize, i32)>>::new();
        for (key, (_, tag, n, _)) in documents {
            groups.entry(tag.map_or("Null".into(), |tag| tag.to_string())).or_default().push((key, n));
        }
        let rows = groups.iter().map(|(tag, members)| {
            let mut all: Vec<i32> = members.iter().map(|member| member.1).collect();
            all.sort();
            let (count, sum, squares) = (all.len(), all.iter().sum::<i32>(), all.iter().map(|n| n * n).sum::<i32>());
            let (quartile, pairs) = (all[count.div_ceil(4) - 1], (count * (count - 1)).max(1) as f64);
            let deviation = value::number_text((f64::from(count as i32 * squares - sum * sum) / pairs).sqrt());
            let average = value::number_text(f64::from(sum) / count as f64);
            all.dedup();
            let (distinct, min, max, first) = (all.len(), all[0], all[all.len() - 1], members[0].1);
            let top = members.iter().find(|member| member.1 == max).unwrap().0;
            let list = format!("{all:?}").replace(',', "");
            format!(
                "t={tag} a={count} b={sum} c={average} d={deviation} e={min} f={max} g={quartile} h={distinct} \
                 i={distinct} j={list} k={first} l=k{top:02}"
            )
        });
        let words = "* GROUPBY 1 @t REDUCE COUNT 0 AS a REDUCE SUM 1 n AS b REDUCE AVG 1 n AS c REDUCE STDDEV 1 n AS d \
            REDUCE MIN 1 n AS e REDUCE MAX 1 n AS f REDUCE QUANTILE 2 n 0.25 AS g REDUCE COUNT_DISTINCT 1 n AS h \
            REDUCE COUNT_DISTINCTISH 1 n AS i REDUCE TOLIST 1 n AS j REDUCE FIRST_VALUE 1 n AS k \
            REDUCE FIRST_VALUE 4 __key BY n DESC AS l";
        prop_assert_eq!(reply_of(words, false, &cores), listed(groups.len(), rows));
    }

    #[test]
    fn neither_cores_nor_the_order_of_documents_show(mut documents in model_documents(), cores in 1..5_usize) {
        let shuffled = dealt(&documents, cores);
        documents.sort_by_key(|document| document.0);
        for words in [
            "* GROUPBY 1 t REDUCE SUM 1 m REDUCE AVG 1 m REDUCE STDDEV 1 m REDUCE RANDOM_SAMPLE 2 __key 3",
            "* SORTBY 1 t MAX 20 GROUPBY 1 n REDUCE FIRST_VALUE 1 m AS f REDUCE COUNT 0 AS c SORTBY 2 c DESC",
            "* LIMIT 3 30 APPLY @n%3 AS r GROUPBY 2 r t REDUCE SUM 1 m AS m GROUPBY 1 r REDUCE RANDOM_SAMPLE 2 m 2",
        ] {
            let reply = reply_of(words, false, &shuffled);
            prop_assert!(reply.starts_with('['), "{reply}");
            prop_assert_eq!(reply, reply_of(words, false, &dealt(&documents, 1)));
        }
    }
}
