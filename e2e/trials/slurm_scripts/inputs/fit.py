"""Fits a line with Lightning: `fit.py DEVICES [slowly]`. A slow fit ends only after it has resumed from a checkpoint."""
import sys
import time
from pathlib import Path

import lightning
import torch


class Line(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.slope = torch.nn.Parameter(torch.zeros(1))
        self.is_slow = "slowly" in sys.argv

    def training_step(self, batch, _):
        if self.is_slow:
            time.sleep(10)
        return ((self.slope * batch - 3 * batch) ** 2).mean()

    def on_load_checkpoint(self, _):
        self.is_slow = False
        Path("resumed").touch()

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), lr=0.1)


lightning.seed_everything(1)
model = Line()
quiet = {"logger": False, "enable_checkpointing": False, "enable_progress_bar": False}
trainer = lightning.Trainer(accelerator="cpu", devices=int(sys.argv[1]), max_epochs=1, default_root_dir="checkpoints", **quiet)
trainer.fit(model, torch.utils.data.DataLoader(torch.linspace(0, 1, 32)))
result = "done" if "slowly" in sys.argv else f"{model.slope.item():.4f}"
Path(f"fit-{trainer.global_rank}").write_text(f"{result} from {trainer.world_size} ranks\n")
