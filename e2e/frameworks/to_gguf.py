"""Convert gpt2 for llama.cpp: to_gguf.py MODEL_DIR TOKENIZER_DIR OUTPUT."""

import json
import sys
from pathlib import Path

import gguf
import numpy as np
from safetensors.numpy import load_file

model, tokenizer, output = map(Path, sys.argv[1:])
config = json.loads((model / "config.json").read_text())
vocabulary = json.loads((tokenizer / "vocab.json").read_text())

writer = gguf.GGUFWriter(output, "gpt2")
writer.add_block_count(config["n_layer"])
writer.add_context_length(config["n_ctx"])
writer.add_embedding_length(config["n_embd"])
writer.add_feed_forward_length(4 * config["n_embd"])
writer.add_head_count(config["n_head"])
writer.add_layer_norm_eps(config["layer_norm_epsilon"])
writer.add_tokenizer_model("gpt2")
writer.add_tokenizer_pre("gpt-2")
writer.add_token_list(sorted(vocabulary, key=vocabulary.get))
writer.add_token_merges((tokenizer / "merges.txt").read_text().splitlines()[1:])
writer.add_bos_token_id(config["bos_token_id"])
writer.add_eos_token_id(config["eos_token_id"])

names = gguf.get_tensor_name_map(gguf.MODEL_ARCH.GPT2, config["n_layer"])
for name, tensor in load_file(model / "model.safetensors").items():
    if tensor.ndim > 2:  # attention masks are not weights
        continue
    if tensor.ndim == 2 and name.startswith("h."):  # gpt2 stores the matrices of its layers transposed
        tensor = np.ascontiguousarray(tensor.T, dtype=np.float16)
    writer.add_tensor(names.get_name(name, try_suffixes=(".weight", ".bias")), tensor)

writer.write_header_to_file()
writer.write_kv_data_to_file()
writer.write_tensors_to_file()
writer.close()
