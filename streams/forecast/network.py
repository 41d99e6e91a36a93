"""Trains the LSTM with JAX and exports it as ONNX. Needs the extra `train`.

The network has 20 inputs, LSTM layers of 128 and 64 units, a dense layer of 32, and three outputs
per horizon: the median of the pool's residual, and its distances to the 10 % and 90 % quantiles.
"""

import math
from collections.abc import Sequence
from typing import Any, Final

import jax
import jax.numpy as jnp
import numpy as np
from onnx import TensorProto, checker, helper, numpy_helper

from streams.forecast.examples import Examples
from streams.forecast.features import FEATURES
from streams.forecast.lstm import METADATA_KEY, OUTPUT_SHAPE, SIGNATURE, STEPS

UNITS: Final = (128, 64)
DENSE: Final = 32
QUANTILES: Final = (0.5, 0.1, 0.9)
_BATCH: Final = 64
_DEVIATION_MIN: Final = 0.1
_RATE: Final = 1e-3
_OPSET: Final = 18
_IR_VERSION: Final = 9

Weights = dict[str, Any]


class Training:
    """One training run. The caller takes the steps, so that it can show progress."""

    def __init__(self, examples: Examples, seed: int) -> None:
        self._examples = examples
        self._random = np.random.default_rng(seed)
        self._mean = examples.features.mean(axis=0)
        # A feature that the recording lacks gets no weight: a node will supply it all the same.
        is_recorded = np.ptp(examples.features, axis=0) > 0
        self._scale = is_recorded / np.maximum(examples.features.std(axis=0), _DEVIATION_MIN)
        self._weights = new_weights(self._random)
        self._means = self._squares = jax.tree.map(np.zeros_like, self._weights)
        self._update = jax.jit(update)
        self._step_count = 0

    def batches(self, epochs: int) -> list[Any]:
        """Return the example numbers of each step."""
        count = len(self._examples.windows)
        orders = (self._random.permutation(count) for _ in range(epochs))
        starts = range(0, count - _BATCH + 1, _BATCH)
        return [order[start : start + _BATCH] for order in orders for start in starts]

    def step(self, batch: Any) -> None:
        """Learn from one of `batches`."""
        features, windows, residuals = self._examples
        inputs = (features[windows[batch]] - self._mean) * self._scale
        self._step_count += 1
        state = (self._weights, self._means, self._squares)
        updated = self._update(*state, self._step_count, (inputs, residuals[batch]))
        self._weights, self._means, self._squares = jax.block_until_ready(updated)

    def to_onnx(self) -> bytes:
        """Return the model file, with the scaling of the features folded into the first layer."""
        weights = {name: np.asarray(value) for name, value in self._weights.items()}
        weights["w0"] = weights["w0"] * self._scale
        weights["b0"] = weights["b0"] - weights["w0"] @ self._mean
        return _to_onnx(weights)


def new_weights(dice: np.random.Generator) -> Weights:
    """Return weights to begin with; gates in ONNX' order: input, output, forget, cell."""

    def layer(rows: int, columns: int) -> Any:
        return dice.normal(0, 1 / math.sqrt(columns), (rows, columns)).astype(np.float32)

    weights, size = Weights(), len(FEATURES)
    for number, units in enumerate(UNITS):
        weights[f"w{number}"] = layer(4 * units, size)
        weights[f"r{number}"] = layer(4 * units, units)
        weights[f"b{number}"] = np.repeat(np.array([0, 0, 1, 0], np.float32), units)
        size = units
    weights |= {"w2": layer(DENSE, size), "b2": np.zeros(DENSE, np.float32)}
    bias = np.tile(np.array([0, -2, -2], np.float32), OUTPUT_SHAPE[0])
    return weights | {"w3": layer(len(bias), DENSE) / 10, "b3": bias}


def lstm(inputs: Any, weights: Any, recurrent: Any, bias: Any) -> Any:
    """Return the outputs of one layer for each step; steps come first."""

    def step(state: Any, part: Any) -> Any:
        gates = jnp.split(part + state[0] @ recurrent.T, 4, axis=-1)
        entering, leaving, kept = map(jax.nn.sigmoid, gates[:3])
        cell = kept * state[1] + entering * jnp.tanh(gates[3])
        output = leaving * jnp.tanh(cell)
        return (output, cell), output

    start = jnp.zeros((inputs.shape[1], recurrent.shape[1]))
    return jax.lax.scan(step, (start, start), inputs @ weights.T + bias)[1]


def loss(weights: Any, inputs: Any, targets: Any) -> Any:
    """Return the pinball loss of the three outputs."""
    layers = jnp.swapaxes(inputs, 0, 1)
    for number in range(len(UNITS)):
        layers = lstm(layers, *(weights[f"{kind}{number}"] for kind in "wrb"))
    dense = jax.nn.relu(layers[-1] @ weights["w2"].T + weights["b2"])
    outputs = (dense @ weights["w3"].T + weights["b3"]).reshape(-1, *OUTPUT_SHAPE)
    middle, below, above = jnp.moveaxis(outputs, -1, 0)
    is_known, targets = ~jnp.isnan(targets), jnp.nan_to_num(targets)
    bounds = (middle, middle - jax.nn.softplus(below), middle + jax.nn.softplus(above))
    return sum(
        jnp.maximum(quantile * (targets - bound), (quantile - 1) * (targets - bound)).mean(
            where=is_known
        )
        for quantile, bound in zip(QUANTILES, bounds, strict=True)
    )


def update(weights: Any, means: Any, squares: Any, count: Any, batch: Any) -> Any:
    """Take one step of Adam (Kingma and Ba, 2015)."""
    slopes = jax.grad(loss)(weights, *batch)
    means = jax.tree.map(lambda mean, slope: 0.9 * mean + 0.1 * slope, means, slopes)
    squares = jax.tree.map(lambda one, slope: 0.999 * one + 0.001 * slope**2, squares, slopes)
    rate = _RATE * jnp.sqrt(1 - 0.999**count) / (1 - 0.9**count)
    weights = jax.tree.map(
        lambda weight, mean, square: weight - rate * mean / (jnp.sqrt(square) + 1e-8),
        weights,
        means,
        squares,
    )
    return weights, means, squares


def _to_onnx(weights: Weights) -> bytes:
    """Return the model; its weights have half precision, which no forecast notices."""
    nodes, stored = [], [numpy_helper.from_array(np.array([n]), f"axis{n}") for n in (0, 1)]

    def add(kind: str, inputs: Sequence[str], *outputs: str, **options: Any) -> None:
        nodes.append(helper.make_node(kind, inputs, outputs, **options))

    def weight(name: str, value: Any) -> str:
        stored.append(numpy_helper.from_array(value.astype(np.float16), f"{name}_half"))
        add("Cast", [f"{name}_half"], name, to=TensorProto.FLOAT)
        return name

    add("Transpose", ["features"], "x0", perm=[1, 0, 2])
    for number, units in enumerate(UNITS):
        both = np.concatenate([weights[f"b{number}"], np.zeros(4 * units, np.float32)])
        parts = {"w": weights[f"w{number}"], "r": weights[f"r{number}"], "b": both}
        names = [weight(f"{kind}{number}", value[None]) for kind, value in parts.items()]
        add("LSTM", [f"x{number}", *names], f"all{number}", f"last{number}", hidden_size=units)
        add("Squeeze", [f"all{number}", "axis1"], f"x{number + 1}")
    add("Squeeze", ["last1", "axis0"], "last")
    dense = [weight(name, weights[name]) for name in ("w2", "b2", "w3", "b3")]
    add("Gemm", ["last", *dense[:2]], "dense", transB=1)
    add("Relu", ["dense"], "relu")
    add("Gemm", ["relu", *dense[2:]], "flat", transB=1)
    stored.append(numpy_helper.from_array(np.array([-1, *OUTPUT_SHAPE]), "output_shape"))
    add("Reshape", ["flat", "output_shape"], "three")
    add("Split", ["three"], "middle", "below", "above", axis=2, num_outputs=3)
    add("Softplus", ["below"], "down")
    add("Softplus", ["above"], "up")
    add("Concat", ["middle", "down", "up"], "bounds", axis=2)
    shape = ["n", STEPS, len(FEATURES)]
    inputs = [helper.make_tensor_value_info("features", TensorProto.FLOAT, shape)]
    outputs = [helper.make_tensor_value_info("bounds", TensorProto.FLOAT, ["n", *OUTPUT_SHAPE])]
    graph = helper.make_graph(nodes, "lstm", inputs, outputs, stored)
    opsets = [helper.make_opsetid("", _OPSET)]
    model = helper.make_model(graph, opset_imports=opsets, ir_version=_IR_VERSION)
    helper.set_model_props(model, {METADATA_KEY: SIGNATURE})
    checker.check_model(model, full_check=True)
    data: bytes = model.SerializeToString()
    return data
