//! The commands of search, which the node answers. `row.rs` explains a row.

use super::Spec;
use super::row::commands;

#[rustfmt::skip]
pub(super) const ROWS: &[Spec] = &commands! {
    439 "ft.create" -2 "write denyoom noscript no_multi" (0 0 0) "" {"audited"} Node, None;
        "search" "8.0.0" "O(K) with K indexes; it is built in the background" "Defines an index over hashes or JSON documents, on all nodes."
    440 "ft.alter" -6 "write denyoom noscript no_multi" (0 0 0) "" {"audited"} Node, None;
        "search" "8.0.0" "O(K) with K indexes; it is built anew in the background" "Adds attributes to an index."
    441 "ft.dropindex" -2 "write noscript no_multi" (0 0 0) "dangerous" {"audited"} Node, None;
        "search" "8.0.0" "O(K) with K indexes; with DD, O(N) with N documents" "Drops an index, and with DD its documents."
    442 "ft.drop" -2 "write noscript no_multi" (0 0 0) "dangerous" {"audited"} Node, None;
        "search" "8.0.0" "O(N) with N documents" "Drops an index with its documents, unless KEEPDOCS is given; the old form of FT.DROPINDEX."
    443 "ft.aliasadd" 3 "write denyoom noscript no_multi" (0 0 0) "" Node, None;
        "search" "8.0.0" "O(K) with K indexes" "Gives an index a further name."
    444 "ft.aliasupdate" 3 "write denyoom noscript no_multi" (0 0 0) "" Node, None;
        "search" "8.0.0" "O(K) with K indexes" "Gives an index a further name, which another index may have had."
    445 "ft.aliasdel" 2 "write noscript no_multi" (0 0 0) "" Node, None;
        "search" "8.0.0" "O(K) with K indexes" "Removes an alias."
    446 "ft._list" 1 "readonly noscript no_multi" (0 0 0) "" ["unordered"] Node, None;
        "search" "8.0.0" "O(K) with K indexes" "The indexes that the user may query."
    447 "ft.info" 2 "readonly noscript no_multi" (0 0 0) "" ["varies"] Node, None;
        "search" "8.0.0" "O(S) with S shards" "The definition and the size of an index."
    448 "ft.search" -3 "readonly noscript no_multi" (0 0 0) "" Node, None;
        "search" "8.0.0" "O(N) with N documents that match" "Finds documents by a query."
    449 "ft.aggregate" -3 "readonly noscript no_multi" (0 0 0) "" Node, None;
        "search" "8.0.0" "O(N) with N documents that match" "Groups, computes and sorts over the documents that a query finds."
    450 "ft.cursor" -4 "readonly noscript no_multi" (0 0 0) "" ["varies"] Node, None;
        "search" "8.0.0" "O(N) with N rows" "READ gives further rows of an aggregation, and DEL drops them."
    451 "ft.tagvals" 3 "readonly noscript no_multi" (0 0 0) "dangerous" ["unordered"] Node, None;
        "search" "8.0.0" "O(N) with N tags" "All tags of an attribute."
    452 "ft.explain" -3 "readonly noscript no_multi" (0 0 0) "" Node, None;
        "search" "8.0.0" "O(N) with the length of the query" "How a query is understood."
    453 "ft.explaincli" -3 "readonly noscript no_multi" (0 0 0) "" Node, None;
        "search" "8.0.0" "O(N) with the length of the query" "How a query is understood, line by line."
    454 "ft.profile" -5 "readonly noscript no_multi" (0 0 0) "" ["varies"] Node, None;
        "search" "8.0.0" "O(N) with N documents that match" "Runs a search or an aggregation, and tells where its time went."
    455 "ft.get" 3 "readonly noscript no_multi" (0 0 0) "" Node, None;
        "search" "8.0.0" "O(S) with S shards" "A document, if the index has it; an old command, for which HGETALL is faster."
    456 "ft.mget" -3 "readonly noscript no_multi" (0 0 0) "" Node, None;
        "search" "8.0.0" "O(N + S) with N documents and S shards" "Several documents, as FT.GET gives them."
    457 "ft.del" -3 "write noscript no_multi" (0 0 0) "" Node, None;
        "search" "8.0.0" "O(S) with S shards" "Deletes a key, if the index has it; an old command, for which DEL is faster."
    458 "ft.config" -3 "admin noscript no_multi" (0 0 0) "" Node, None;
        "search" "8.0.0" "O(1)" "GET and SET of DEFAULT_DIALECT; the old form of CONFIG for search-default-dialect."
    459 "ft.synupdate" -4 "write denyoom noscript no_multi" (0 0 0) "" {"audited"} Node, None;
        "search" "8.0.0" "O(K) with K indexes; it is built anew in the background" "Adds words to a group of synonyms."
    460 "ft.syndump" 2 "readonly noscript no_multi" (0 0 0) "" Node, None;
        "search" "8.0.0" "O(N) with N synonyms" "Each word that has synonyms, with its groups."
};
