package dev.waybill;

import com.fasterxml.jackson.databind.BeanDescription;
import com.fasterxml.jackson.databind.DeserializationConfig;
import com.fasterxml.jackson.databind.JavaType;
import com.fasterxml.jackson.databind.deser.BeanDeserializerBuilder;
import com.fasterxml.jackson.databind.deser.BeanDeserializerModifier;
import com.fasterxml.jackson.databind.introspect.BeanPropertyDefinition;
import java.util.ArrayList;
import java.util.List;

/**
 * Jackson writes a field for a method such as {@code isValid()}, and cannot read it back. A worker
 * would take it for a field of newer code, and leave its own sender's job to others.
 */
final class DerivedFields extends BeanDeserializerModifier {
  private static final long serialVersionUID = 1;

  /** Returns whether the class writes this field. */
  static boolean isWritten(Class<?> type, String field) {
    JavaType written = Json.MAPPER.constructType(type);
    return Json.MAPPER.getSerializationConfig().introspect(written).findProperties().stream()
        .anyMatch(property -> property.getName().equals(field));
  }

  /** A record's components are all its state, so it loses nothing without the other fields. */
  @Override
  public List<BeanPropertyDefinition> updateProperties(
      DeserializationConfig config, BeanDescription type, List<BeanPropertyDefinition> properties) {
    if (!type.isRecordType()) {
      return properties;
    }
    List<BeanPropertyDefinition> readable = new ArrayList<>(properties);
    readable.removeIf(property -> !property.couldDeserialize());
    return readable;
  }

  @Override
  public BeanDeserializerBuilder updateBuilder(
      DeserializationConfig config, BeanDescription type, BeanDeserializerBuilder builder) {
    if (type.isRecordType()) {
      type.findProperties().stream()
          .filter(property -> !property.couldDeserialize())
          .forEach(property -> builder.addIgnorable(property.getName()));
    }
    return builder;
  }
}
