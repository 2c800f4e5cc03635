"""Transcribes audio with Whisper. Without arguments it is a worker; with a file it sends a job."""

import functools
import logging
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import soundfile
import soxr
import waybill

MODEL = "openai/whisper-tiny"
MODEL_RATE = 16_000
# Whisper reads at most 30 s at once.
PART_S = 25

recordings = waybill.Queue("recordings", stall_timeout=1800)
log = logging.getLogger("transcribe")


@functools.cache
def whisper() -> Callable[[Any], str]:
    """Loads the model once in each worker. A sender does not even import it."""
    from transformers import WhisperForConditionalGeneration, WhisperProcessor

    log.info("loading %s", MODEL)
    processor = WhisperProcessor.from_pretrained(MODEL)
    model = WhisperForConditionalGeneration.from_pretrained(MODEL)

    def recognise(samples: Any) -> str:
        inputs = processor(
            samples, sampling_rate=MODEL_RATE, return_tensors="pt", return_attention_mask=True
        )
        tokens = model.generate(**inputs, language="en", task="transcribe")
        return str(processor.decode(tokens[0], skip_special_tokens=True)).strip()

    return recognise


def read_part(audio: soundfile.SoundFile, frame: int) -> Any:
    """Returns mono samples, up to the quietest 0.2 s near the part's end, so as to cut no word."""
    audio.seek(frame)
    samples = audio.read(PART_S * audio.samplerate, "float32", always_2d=True).mean(axis=1)
    if len(samples) < PART_S * audio.samplerate:
        return samples
    step = audio.samplerate // 10
    cuts = range(len(samples) * 3 // 4, len(samples) - step, step)
    return samples[: min(cuts, key=lambda cut: abs(samples[cut - step : cut + step]).sum())]


@recordings.job
def transcribe(job: waybill.Job, path: str) -> str:
    try:
        audio = soundfile.SoundFile(path)
    except soundfile.LibsndfileError as error:
        raise waybill.Fail(str(error)) from error
    with audio:
        # The text of a long recording would outgrow a checkpoint, which has only the position.
        texts = Path(f"{path}.parts")
        texts.mkdir(exist_ok=True)
        part, frame = job.checkpoint or (0, 0)
        while len(samples := read_part(audio, frame)):
            log.info("transcribing part %d", part)
            text = whisper()(soxr.resample(samples, audio.samplerate, MODEL_RATE))
            (texts / f"{part}.txt").write_text(text, "utf-8")
            part, frame = part + 1, frame + len(samples)
            job.save([part, frame])
            job.progress(frame / audio.frames, text)
    return "\n".join((texts / f"{number}.txt").read_text("utf-8") for number in range(part))


def send(path: str) -> None:
    run = transcribe.send(str(Path(path).resolve()))
    for status in run.follow():
        progress = "" if status.progress is None else f" {status.progress:.0%}"
        print(f"{run.id}: {status.state}{progress}", file=sys.stderr)
    print(run.result())


if __name__ == "__main__":
    if len(sys.argv) > 1:
        send(sys.argv[1])
    else:
        logging.basicConfig()
        log.setLevel(logging.INFO)
        whisper()
        recordings.work()
