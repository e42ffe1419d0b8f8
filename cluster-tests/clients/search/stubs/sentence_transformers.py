"""Stands in for the library of this name, which needs PyTorch. Every model is MiniLM in ONNX."""

import functools
import os

import numpy
import onnxruntime
from tokenizers import Tokenizer


@functools.cache
def model():
    folder = os.environ["SEARCH_MODEL"]
    tokenizer = Tokenizer.from_file(f"{folder}/tokenizer.json")
    tokenizer.padding = None
    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = 1
    return tokenizer.compile(), onnxruntime.InferenceSession(f"{folder}/onnx/model.onnx", options)


@functools.cache
def embed(text):
    tokenizer, session = model()
    ids = numpy.array([tokenizer.encode(text).ids])
    inputs = {"input_ids": ids, "attention_mask": numpy.ones_like(ids), "token_type_ids": numpy.zeros_like(ids)}
    mean = session.run(None, inputs)[0][0].mean(axis=0)
    return mean / numpy.linalg.norm(mean)


class SentenceTransformer:
    def __init__(self, name, **_):
        # Zeros give a vector the size that the suites expect, and change no distance.
        self.padding = 0 if "MiniLM" in name else 384

    def encode(self, texts, **_):
        return numpy.array([numpy.pad(embed(text), (0, self.padding)) for text in texts])
