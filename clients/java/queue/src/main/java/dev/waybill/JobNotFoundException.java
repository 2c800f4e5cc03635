package dev.waybill;

/** The server has no such job, or no longer has its result. */
public final class JobNotFoundException extends WaybillException {
  private static final long serialVersionUID = 1;

  JobNotFoundException(String id) {
    this(id, "check the id, the queue and its retention");
  }

  JobNotFoundException(String id, String advice) {
    super("job " + id + " or its result is not stored; " + advice, null);
  }
}
