"""Sums the ranks with PyTorch."""
from pathlib import Path

import torch
import torch.distributed as dist

dist.init_process_group("gloo")
total = torch.tensor([dist.get_rank() + 1])
dist.all_reduce(total)
Path(f"sum-{dist.get_rank()}").write_text(f"{total.item()} from {dist.get_world_size()} ranks\n")
dist.destroy_process_group()
