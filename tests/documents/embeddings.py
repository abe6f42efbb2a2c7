"""Makes real embeddings for measure.py: python embeddings.py FOLDER

The texts are the definitions of WordNet 3.0 (Princeton University), and the model is all-MiniLM-L6-v2. The folder gets
`vectors` and `queries`, each of 384 singles, and `nearest`, the numbers of the ten exact neighbours of each query.
"""

import random
import sys
from pathlib import Path

import numpy  # type: ignore[import-not-found, unused-ignore]
import onnxruntime  # type: ignore[import-not-found]
from huggingface_hub import hf_hub_download  # type: ignore[import-not-found]
from tokenizers import Tokenizer  # type: ignore[import-not-found]

MODEL = "Xenova/all-MiniLM-L6-v2"
VECTORS, QUERIES, BATCH = 100_000, 1000, 32


def definitions() -> list[str]:
    lines = [line for file in Path("/usr/share/wordnet").glob("data.*") for line in file.read_text().splitlines()]
    texts = sorted({line.split(" | ", 1)[1].split('; "')[0].strip() for line in lines if " | " in line})
    return random.Random(1).sample(texts, VECTORS + QUERIES)


def main(folder: Path) -> None:
    tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json"))
    tokenizer.no_padding()
    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = 1
    model = onnxruntime.InferenceSession(hf_hub_download(MODEL, "onnx/model_quantized.onnx"), options)
    tokens = [tokenizer.encode(text).ids for text in definitions()]
    embedded = numpy.empty((len(tokens), 384), "<f4")
    # Texts of one length need no padding.
    for length in {len(text) for text in tokens}:
        numbers = [number for number, text in enumerate(tokens) if len(text) == length]
        for batch in (numbers[first : first + BATCH] for first in range(0, len(numbers), BATCH)):
            ids = numpy.array([tokens[number] for number in batch], "int64")
            given = {"input_ids": ids, "attention_mask": numpy.ones_like(ids), "token_type_ids": numpy.zeros_like(ids)}
            embedded[batch] = model.run(None, given)[0].mean(axis=1)
    embedded /= numpy.linalg.norm(embedded, axis=1, keepdims=True)
    vectors, queries = embedded[:VECTORS], embedded[VECTORS:]
    folder.mkdir(parents=True, exist_ok=True)
    vectors.tofile(folder / "vectors")
    queries.tofile(folder / "queries")
    numpy.argpartition(-(queries @ vectors.T), 10)[:, :10].astype("<u4").tofile(folder / "nearest")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
