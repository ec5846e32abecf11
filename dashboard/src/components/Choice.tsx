import { useId } from "react";
import css from "./Choice.module.css";

type Props<T extends string> = {
  label: string;
  value: T;
  choices: (readonly [value: T, text: string])[];
  choose: (value: T) => void;
};

/** A segmented control: a radio group with all options visible. */
export function Choice<T extends string>({ label, value, choices, choose }: Props<T>) {
  const name = useId();
  return (
    <fieldset className={css.choice}>
      <legend className="visually-hidden">{label}</legend>
      {choices.map(([option, text]) => (
        <label key={option}>
          <input type="radio" name={name} checked={option === value} onChange={() => choose(option)} />
          <span>{text}</span>
        </label>
      ))}
    </fieldset>
  );
}
