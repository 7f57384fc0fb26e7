"""Looks into checkpoints without loading their tensors: inspection.py make|step|names DIR."""

import json
import sys
from pathlib import Path

import torch
from safetensors import safe_open
from safetensors.torch import save_file

TENSORS = 48
action, root = sys.argv[1], Path(sys.argv[2])
if action == "make":
    model = {f"layer{i}": torch.zeros(8 << 20, dtype=torch.uint8) for i in range(TENSORS)}
    torch.save({"model": model, "step": 100}, root / "last.pt")
    save_file(model, root / "model.safetensors")
    (root / "config.json").write_text(json.dumps({"layers": TENSORS}))
elif action == "step":
    assert torch.load(root / "last.pt", map_location="meta")["step"] == 100
else:
    config = json.loads((root / "config.json").read_text())
    with safe_open(root / "model.safetensors", "pt") as f:
        assert len(f.keys()) == config["layers"]
